"""The sources, sinks and logs of a pipeline in Spark's tasks."""
