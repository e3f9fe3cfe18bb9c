<?xml version="1.0" encoding="UTF-8"?>
<!-- Lists the Cassandra server for `make setup-cassandra`. Maven only downloads it and its libraries. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>tidewater</groupId>
  <artifactId>bench-cassandra</artifactId>
  <version>0</version>
  <packaging>pom</packaging>

  <properties>
    <platform>linux-x86_64</platform>
  </properties>
  <profiles>
    <profile>
      <id>arm</id>
      <activation><os><arch>aarch64</arch></os></activation>
      <properties><platform>linux-aarch_64</platform></properties>
    </profile>
  </profiles>

  <dependencies>
    <dependency>
      <groupId>org.apache.cassandra</groupId>
      <artifactId>cassandra-all</artifactId>
      <version>5.0.9</version>
    </dependency>
    <!-- The native cryptography that Cassandra's distribution ships, which cassandra-all does not bring. -->
    <dependency>
      <groupId>software.amazon.cryptools</groupId>
      <artifactId>AmazonCorrettoCryptoProvider</artifactId>
      <version>2.2.0</version>
      <classifier>${platform}</classifier>
    </dependency>
  </dependencies>
</project>
