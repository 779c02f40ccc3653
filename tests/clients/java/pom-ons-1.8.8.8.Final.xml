<?xml version="1.0" encoding="UTF-8"?>
<!-- The ONS SDK, a client of RocketMQ under names of its own, all in one jar.
     Resolved by deploy/lib/jars.sh into the cache folder; nothing is built from this file. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>rocketmq-timer-proxy</groupId>
  <artifactId>stock-ons-1.8.8.8.Final</artifactId>
  <version>1</version>
  <packaging>pom</packaging>
  <dependencies>
    <dependency>
      <groupId>com.aliyun.openservices</groupId>
      <artifactId>ons-client</artifactId>
      <version>1.8.8.8.Final</version>
    </dependency>
  </dependencies>
</project>
