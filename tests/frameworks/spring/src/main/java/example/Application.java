package example;

import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.context.annotation.Bean;
import org.springframework.integration.support.locks.LockRegistry;
import palisade.client.PalisadeClient;

/** The application of test_spring.py. The handbook quotes its recipes. */
@SpringBootApplication
public class Application {
    public static void main(String[] arguments) {
        SpringApplication.run(Application.class, arguments);
    }

    @Bean
    LockRegistry lockRegistry(PalisadeClient client) {
        return key -> client.lock("integration/" + key).asLock();
    }
}
