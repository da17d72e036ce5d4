<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>mortarmq</groupId>
  <artifactId>amqp-tests</artifactId>
  <version>0</version>
  <description>Only lists the libraries that the tests download.</description>
  <dependencies>
    <dependency>
      <groupId>com.rabbitmq</groupId>
      <artifactId>perf-test</artifactId>
      <version>2.22.1</version>
    </dependency>
    <dependency>
      <groupId>org.springframework.amqp</groupId>
      <artifactId>spring-rabbit</artifactId>
      <version>3.2.5</version>
    </dependency>
  </dependencies>
</project>
