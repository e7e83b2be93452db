import os

from dataframes_for_tests import OF_OLD_PYSPARK

os.environ["SPARK_LOCAL_IP"] = "127.0.0.1"  # for the sessions that programs build themselves


def pytest_itemcollected(item):
    item.add_marker(OF_OLD_PYSPARK)
