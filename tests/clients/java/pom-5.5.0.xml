<?xml version="1.0" encoding="UTF-8"?>
<!-- The RocketMQ client 5.5.0.
     Resolved by deploy/lib/jars.sh into the cache folder; nothing is built from this file. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>rocketmq-timer-proxy</groupId>
  <artifactId>stock-5.5.0</artifactId>
  <version>1</version>
  <packaging>pom</packaging>
  <dependencies>
    <dependency>
      <groupId>org.apache.rocketmq</groupId>
      <artifactId>rocketmq-client</artifactId>
      <version>5.5.0</version>
    </dependency>
  </dependencies>
</project>
