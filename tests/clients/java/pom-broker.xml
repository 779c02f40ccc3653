<?xml version="1.0" encoding="UTF-8"?>
<!-- The name server and broker of the release that the property rocketmq.version names.
     Resolved by deploy/lib/jars.sh into the cache folder; nothing is built from this file. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>rocketmq-timer-proxy</groupId>
  <artifactId>stock-broker</artifactId>
  <version>1</version>
  <packaging>pom</packaging>
  <!-- 4.2.0 names netty-tcnative with a classifier that only its own build defines. TLS alone needs it. -->
  <dependencies>
    <dependency>
      <groupId>org.apache.rocketmq</groupId>
      <artifactId>rocketmq-namesrv</artifactId>
      <version>${rocketmq.version}</version>
      <exclusions>
        <exclusion>
          <groupId>io.netty</groupId>
          <artifactId>netty-tcnative</artifactId>
        </exclusion>
      </exclusions>
    </dependency>
    <dependency>
      <groupId>org.apache.rocketmq</groupId>
      <artifactId>rocketmq-broker</artifactId>
      <version>${rocketmq.version}</version>
      <exclusions>
        <exclusion>
          <groupId>io.netty</groupId>
          <artifactId>netty-tcnative</artifactId>
        </exclusion>
      </exclusions>
    </dependency>
  </dependencies>
</project>
