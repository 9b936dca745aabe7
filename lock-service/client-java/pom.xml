<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0" xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance"
         xsi:schemaLocation="http://maven.apache.org/POM/4.0.0 https://maven.apache.org/xsd/maven-4.0.0.xsd">
  <modelVersion>4.0.0</modelVersion>
  <groupId>palisade</groupId>
  <artifactId>palisade-client</artifactId>
  <version>0.8.0</version>
  <name>Palisade's client for Java</name>
  <description>Distributed locks, leader election and jobs that run once, with fencing tokens.</description>
  <url>https://example.invalid/palisade</url>
  <licenses>
    <license><name>Apache-2.0</name><url>https://www.apache.org/licenses/LICENSE-2.0.txt</url></license>
    <license><name>MIT</name><url>https://opensource.org/license/mit</url></license>
  </licenses>
  <scm>
    <url>https://example.invalid/palisade</url>
    <connection>scm:git:https://example.invalid/palisade.git</connection>
    <developerConnection>scm:git:https://example.invalid/palisade.git</developerConnection>
  </scm>
  <properties>
    <maven.compiler.release>17</maven.compiler.release>
    <project.build.sourceEncoding>UTF-8</project.build.sourceEncoding>
    <doclint>all,-missing</doclint>
    <failIfNoTests>true</failIfNoTests>
    <surefire.timeout>900</surefire.timeout>
  </properties>
  <dependencies>
    <dependency>
      <groupId>org.junit.jupiter</groupId>
      <artifactId>junit-jupiter</artifactId>
      <version>5.14.4</version>
      <scope>test</scope>
    </dependency>
    <dependency>
      <groupId>io.opentelemetry</groupId>
      <artifactId>opentelemetry-sdk-testing</artifactId>
      <version>1.68.0</version>
      <scope>test</scope>
    </dependency>
  </dependencies>
  <build>
    <testSourceDirectory>tests</testSourceDirectory>
    <resources>
      <resource>
        <directory>../..</directory>
        <includes><include>LICENSE-*</include></includes>
        <targetPath>META-INF</targetPath>
      </resource>
    </resources>
    <plugins>
      <plugin>
        <artifactId>maven-resources-plugin</artifactId>
        <version>3.3.1</version>
      </plugin>
      <plugin>
        <artifactId>maven-compiler-plugin</artifactId>
        <version>3.14.1</version>
        <configuration><compilerArgs><arg>-Xlint:all,-classfile,-path</arg></compilerArgs></configuration>
        <executions>
          <execution>
            <id>default-testCompile</id>
            <configuration>
              <useModulePath>false</useModulePath>
              <compileSourceRoots>
                <root>${project.basedir}/tests</root>
                <root>${project.basedir}/examples</root>
              </compileSourceRoots>
              <!-- PageTest compiles it. -->
              <testExcludes><exclude>ObserveLocks.java</exclude></testExcludes>
            </configuration>
          </execution>
        </executions>
      </plugin>
      <plugin>
        <artifactId>maven-surefire-plugin</artifactId>
        <version>3.5.4</version>
        <configuration>
          <useModulePath>false</useModulePath>
          <!-- With an empty hosts file, no test asks the real DNS. The client must check TLS names although the JDK is told
               not to. With a parallelism of 1, as on small machines, the JDK would not use its common pool. -->
          <argLine>
            -Djdk.net.hosts.file=/dev/null -Djdk.internal.httpclient.disableHostnameVerification=true
            -Djava.util.concurrent.ForkJoinPool.common.parallelism=2 -Djdk.http.auth.tunneling.disabledSchemes=
          </argLine>
        </configuration>
      </plugin>
      <plugin>
        <artifactId>maven-jar-plugin</artifactId>
        <version>3.4.2</version>
      </plugin>
      <plugin>
        <artifactId>maven-source-plugin</artifactId>
        <version>3.3.1</version>
        <executions><execution><goals><goal>jar-no-fork</goal></goals></execution></executions>
      </plugin>
      <plugin>
        <artifactId>maven-javadoc-plugin</artifactId>
        <version>3.12.0</version>
        <executions><execution><goals><goal>jar</goal></goals></execution></executions>
      </plugin>
    </plugins>
  </build>
</project>
