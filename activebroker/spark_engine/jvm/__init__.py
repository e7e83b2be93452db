"""The Spark session, and the Java process under it."""
