<?xml version="1.0" encoding="UTF-8"?>
<!-- Delta's reference implementation. It has its own Spark, as it lags behind PySpark's releases. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>activebroker</groupId>
  <artifactId>delta-for-tests</artifactId>
  <version>1</version>
  <packaging>pom</packaging>
  <dependencies>
    <dependency>
      <groupId>org.apache.spark</groupId>
      <artifactId>spark-sql_2.13</artifactId>
      <version>4.3.0</version>
    </dependency>
    <dependency>
      <groupId>io.delta</groupId>
      <artifactId>delta-spark_2.13</artifactId>
      <version>4.5.0</version>
    </dependency>
  </dependencies>
</project>
