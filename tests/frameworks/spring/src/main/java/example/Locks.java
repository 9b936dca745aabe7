package example;

import net.javacrumbs.shedlock.core.LockProvider;
import net.javacrumbs.shedlock.spring.annotation.EnableSchedulerLock;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.scheduling.annotation.EnableScheduling;
import palisade.client.PalisadeClient;
import palisade.shedlock.PalisadeLockProvider;

@Configuration
@EnableScheduling
@EnableSchedulerLock(defaultLockAtMostFor = "1h", order = 0) // Outside of @Transactional, so the commit has the lock.
class Locks {
    @Bean
    PalisadeClient palisade(@Value("${palisade.endpoints}") String endpoints) {
        return PalisadeClient.of(endpoints);
    }

    @Bean
    LockProvider lockProvider(PalisadeClient client) {
        return new PalisadeLockProvider(client);
    }
}
