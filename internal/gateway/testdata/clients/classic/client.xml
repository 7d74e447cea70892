<!-- The libraries of Checks.java and Service.java. .ci/gateway installs them, and chooses the version. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>leasemq</groupId>
  <artifactId>classic-checks</artifactId>
  <version>1</version>
  <dependencies>
    <dependency>
      <groupId>org.apache.rocketmq</groupId>
      <artifactId>rocketmq-client</artifactId>
      <version>${rocketmq}</version>
    </dependency>
  </dependencies>
  <profiles>
    <!-- In version 4, access keys are a library of their own. -->
    <profile>
      <id>acl</id>
      <dependencies>
        <dependency>
          <groupId>org.apache.rocketmq</groupId>
          <artifactId>rocketmq-acl</artifactId>
          <version>${rocketmq}</version>
        </dependency>
      </dependencies>
    </profile>
  </profiles>
</project>
