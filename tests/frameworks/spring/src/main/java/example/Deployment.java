package example;

import net.javacrumbs.shedlock.spring.annotation.SchedulerLock;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Profile;
import org.springframework.scheduling.annotation.Scheduled;
import org.springframework.scheduling.concurrent.ThreadPoolTaskScheduler;
import palisade.shedlock.PalisadeLockProvider;

/** Has its own scheduler, which Spring creates before the client, and so destroys after it. */
@Configuration
@Profile("deployment")
class Deployment {
    @Bean
    static ThreadPoolTaskScheduler taskScheduler() {
        var scheduler = new ThreadPoolTaskScheduler();
        scheduler.setWaitForTasksToCompleteOnShutdown(true);
        scheduler.setAwaitTerminationSeconds(60);
        return scheduler;
    }

    @Bean
    static LongJob longJob(ThreadPoolTaskScheduler scheduler) {
        return new LongJob(scheduler);
    }

    static class LongJob {
        private final ThreadPoolTaskScheduler scheduler;

        LongJob(ThreadPoolTaskScheduler scheduler) {
            this.scheduler = scheduler;
        }

        @Scheduled(fixedDelay = 500)
        @SchedulerLock(name = "long")
        public void workUntilTheSchedulerWaits() throws InterruptedException {
            System.out.println("job started");
            while (!scheduler.getScheduledExecutor().isShutdown()) {
                Thread.sleep(20);
            }
            System.out.println("job finished with fencing token " + PalisadeLockProvider.fencingToken());
        }
    }
}
