<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0" xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance"
         xsi:schemaLocation="http://maven.apache.org/POM/4.0.0 https://maven.apache.org/xsd/maven-4.0.0.xsd">
  <modelVersion>4.0.0</modelVersion>
  <!-- Builds the Java artifacts together, so that tests install nothing into the local repository. -->
  <groupId>palisade.tests</groupId>
  <artifactId>frameworks</artifactId>
  <version>0</version>
  <packaging>pom</packaging>
  <modules>
    <module>../../lock-service/client-java</module>
    <module>../../lock-service/client-java/shedlock</module>
    <module>spring</module>
  </modules>
</project>
