package example;

import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Profile;
import org.springframework.integration.leader.Context;
import org.springframework.integration.leader.DefaultCandidate;
import org.springframework.integration.support.leader.LockRegistryLeaderInitiator;
import org.springframework.integration.support.locks.LockRegistry;

@Configuration
@Profile("election")
class Election {
    @Bean
    LockRegistryLeaderInitiator initiator(LockRegistry registry) {
        String id = Long.toString(ProcessHandle.current().pid());
        var initiator = new LockRegistryLeaderInitiator(registry, new DefaultCandidate(id, "leader") {
            @Override
            public void onGranted(Context context) {
                System.out.println("granted " + id);
            }

            @Override
            public void onRevoked(Context context) {
                System.out.println("revoked " + id);
            }
        });
        initiator.setHeartBeatMillis(50); // Leaves most of the stop time to a busy machine.
        return initiator;
    }
}
