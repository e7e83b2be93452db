"""Channels as a source and a sink of Spark's own queries, by its Python Data Source API.

`activebroker.connector` registers them. All modules but `options` import pyspark.
"""
