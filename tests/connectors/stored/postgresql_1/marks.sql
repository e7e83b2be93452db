CREATE TABLE activebroker_marks (sink text PRIMARY KEY, version integer NOT NULL, owner text NOT NULL, mark bytea);
INSERT INTO activebroker_marks VALUES ('id1', 1, '5f0c1d2e3a4b6978', '{"version":1,"writer":7,"number":2,"offsets":{"s":[3,40]}}');
