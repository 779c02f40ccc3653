<?xml version="1.0" encoding="UTF-8"?>
<!-- The schedulers that tests/clients/cron compares the proxy with.
     Resolved by deploy/lib/jars.sh into the cache folder; nothing is built from this file. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>rocketmq-timer-proxy</groupId>
  <artifactId>stock-cron</artifactId>
  <version>1</version>
  <packaging>pom</packaging>
  <dependencies>
    <dependency>
      <groupId>org.quartz-scheduler</groupId>
      <artifactId>quartz</artifactId>
      <!-- 2.5.2 can skip the first hour of a rule with W, where this release and Spring agree. -->
      <version>2.3.2</version>
    </dependency>
    <dependency>
      <groupId>org.springframework</groupId>
      <artifactId>spring-context</artifactId>
      <version>7.1.1</version>
    </dependency>
  </dependencies>
</project>
