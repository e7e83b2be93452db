"""Spark as a place for filters, and filters for Spark's own DataFrames.

Importing this package does not import pyspark: an install without it gets `MissingExtra`, with what
to do, from the first call that needs it.
"""

from typing import TYPE_CHECKING

from activebroker.core.imports import lazy_exports

if TYPE_CHECKING:
    from activebroker.spark.dataframe.lifted import Vector
    from activebroker.spark.dataframe.transpile import transpile_udfs
    from activebroker.spark.pipeline.apply import apply
    from activebroker.spark.pipeline.each import apply_each
    from activebroker.spark.pipeline.udf import udf
    from activebroker.spark.pipeline_job import Frames, run
    from activebroker.spark_engine.jobs.place import SparkPlace
    from activebroker.spark_engine.jobs.runner import SparkRunner
    from activebroker.spark_engine.jvm.java import java_home
    from activebroker.spark_engine.jvm.session import session, stop
else:
    __getattr__, __dir__ = lazy_exports(
        __name__,
        {
            "pipeline.apply": "apply",
            "dataframe.transpile": "transpile_udfs",
            "pipeline.udf": "udf",
            ".spark_engine.jobs.place": "SparkPlace",
            ".spark_engine.jobs.runner": "SparkRunner",
            ".spark_engine.jvm.java": "java_home",
            ".spark_engine.jvm.session": "session stop",
            "dataframe.lifted": "Vector",
            "pipeline.each": "apply_each",
            "pipeline_job": "Frames run",
        },
    )

__all__ = [
    "Frames",
    "SparkPlace",
    "SparkRunner",
    "Vector",
    "apply",
    "apply_each",
    "java_home",
    "run",
    "session",
    "stop",
    "transpile_udfs",
    "udf",
]
