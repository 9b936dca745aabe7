<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0" xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance"
         xsi:schemaLocation="http://maven.apache.org/POM/4.0.0 https://maven.apache.org/xsd/maven-4.0.0.xsd">
  <modelVersion>4.0.0</modelVersion>
  <groupId>palisade</groupId>
  <artifactId>palisade-client</artifactId>
  <version>0.5.0</version>
  <name>Palisade's client for Java</name>
  <licenses>
    <license><name>Apache-2.0 OR MIT</name></license>
  </licenses>
  <properties>
    <maven.compiler.release>17</maven.compiler.release>
    <project.build.sourceEncoding>UTF-8</project.build.sourceEncoding>
  </properties>
  <build>
    <plugins>
      <plugin>
        <groupId>org.apache.maven.plugins</groupId>
        <artifactId>maven-compiler-plugin</artifactId>
        <!-- Maven 3.8's default version of this plugin does not support modules. Debian 12 has 3.10.1. -->
        <version>3.10.1</version>
      </plugin>
    </plugins>
  </build>
  <profiles>
    <profile>
      <!-- Without network, on Debian and Ubuntu: mvn -P debian install -->
      <id>debian</id>
      <pluginRepositories>
        <pluginRepository><id>central</id><url>file:///usr/share/maven-repo</url></pluginRepository>
      </pluginRepositories>
    </profile>
  </profiles>
</project>
