package example;

import net.javacrumbs.shedlock.core.LockProvider;
import net.javacrumbs.shedlock.spring.annotation.EnableSchedulerLock;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.core.env.Environment;
import org.springframework.scheduling.annotation.EnableScheduling;
import palisade.client.PalisadeClient;
import palisade.shedlock.PalisadeLockProvider;

@Configuration
@EnableScheduling
@EnableSchedulerLock(defaultLockAtMostFor = "1h", order = 0) // Outside of @Transactional, so the commit has the lock.
class Locks {
    @Bean(destroyMethod = "") // Spring could close it while a scheduler still waits for its jobs.
    PalisadeClient palisade(Environment environment) {
        String[] endpoints = Binder.get(environment).bind("palisade.endpoints", String[].class)
                .orElseThrow(() -> new IllegalStateException("set the property palisade.endpoints"));
        PalisadeClient client = PalisadeClient.of(endpoints);
        SpringApplication.getShutdownHandlers().add(client::close); // Runs after all beans are destroyed.
        return client;
    }

    @Bean
    LockProvider lockProvider(PalisadeClient client) {
        return new PalisadeLockProvider(client);
    }
}
