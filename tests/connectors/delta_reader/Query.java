import org.apache.spark.sql.SparkSession;

/** Runs each argument as SQL, and prints its rows as one line of JSON. */
public class Query {
    public static void main(String[] statements) {
        SparkSession spark = SparkSession.builder()
            .master("local[1]")
            .config("spark.driver.host", "127.0.0.1")
            .config("spark.ui.enabled", false)
            .config("spark.sql.session.timeZone", "UTC")
            .config("spark.sql.shuffle.partitions", 1)
            .config("spark.sql.sources.parallelPartitionDiscovery.parallelism", 1)
            .config("spark.sql.codegen.wholeStage", false)
            .config("spark.sql.extensions", "io.delta.sql.DeltaSparkSessionExtension")
            .config("spark.sql.catalog.spark_catalog", "org.apache.spark.sql.delta.catalog.DeltaCatalog")
            .config("spark.databricks.delta.snapshotPartitions", 1)
            .getOrCreate();
        for (String each : statements) {
            System.out.println(spark.sql(each).toJSON().collectAsList());
        }
        spark.stop();
    }
}
