package example;

import net.javacrumbs.shedlock.spring.annotation.SchedulerLock;
import org.springframework.context.annotation.Profile;
import org.springframework.integration.support.locks.LockRegistry;
import org.springframework.scheduling.annotation.Scheduled;
import org.springframework.stereotype.Component;
import palisade.shedlock.PalisadeLockProvider;

@Component
@Profile("default")
class Jobs {
    private final LockRegistry registry;

    Jobs(LockRegistry registry) {
        this.registry = registry;
    }

    @Scheduled(cron = "${reports.cron}")
    @SchedulerLock(name = "nightly-report", lockAtLeastFor = "30m")
    public void makeReport() {
        System.out.println("report with fencing token " + PalisadeLockProvider.fencingToken());
    }

    /** Never checks its lock, so only the provider's interrupt can stop it. */
    @Scheduled(fixedDelay = 500)
    @SchedulerLock(name = "endless")
    public void workUntilInterrupted() throws InterruptedException {
        long token = PalisadeLockProvider.fencingToken();
        while (true) {
            System.out.println("step " + token + " " + ProcessHandle.current().pid());
            Thread.sleep(100);
        }
    }

    @Scheduled(fixedDelay = 200)
    public void useRegistry() throws Throwable {
        registry.executeLocked("account", () -> {
            System.out.println("enter " + ProcessHandle.current().pid());
            registry.executeLocked("account", () -> Thread.sleep(200));
            System.out.println("leave " + ProcessHandle.current().pid());
        });
    }
}
