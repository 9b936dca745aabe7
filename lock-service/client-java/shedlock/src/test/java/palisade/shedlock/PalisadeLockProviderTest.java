package palisade.shedlock;

import static java.time.Duration.ZERO;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static palisade.shedlock.PalisadeLockProvider.fencingToken;

import java.time.Duration;
import java.time.Instant;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.locks.LockSupport;
import net.javacrumbs.shedlock.core.DefaultLockingTaskExecutor;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;
import net.javacrumbs.shedlock.support.LockException;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import palisade.client.LockLostException;
import palisade.client.PalisadeClient;
import palisade.client.UnavailableException;
import palisade.client.testing.FakeCluster;
import palisade.client.testing.TestNode;

@Timeout(120)
class PalisadeLockProviderTest {
    private static final Duration HOUR = Duration.ofHours(1);

    private TestNode node;
    private PalisadeClient client;
    private PalisadeLockProvider provider;

    @BeforeEach
    void start() throws Exception {
        node = TestNode.start();
        client = PalisadeClient.builder(node.endpoint()).timeout(Duration.ofMinutes(1)).build();
        provider = new PalisadeLockProvider(client);
    }

    @AfterEach
    void stop() {
        client.close();
        node.close();
    }

    private Optional<SimpleLock> lock(String name, Duration atMost, Duration atLeast) {
        return provider.lock(new LockConfiguration(Instant.now(), name, atMost, atLeast));
    }

    private SimpleLock hold(String name) {
        return lock(name, HOUR, ZERO).orElseThrow();
    }

    private void runJob(String name, Runnable job) {
        var configuration = new LockConfiguration(Instant.now(), name, HOUR, ZERO);
        new DefaultLockingTaskExecutor(provider).executeWithLock(job, configuration);
    }

    private void leaveToExpire(String name) {
        lock(name, Duration.ofMillis(100), ZERO).orElseThrow();
        assertThrows(InterruptedException.class, () -> Thread.sleep(60_000));
    }

    /** Leaves the interrupt pending. */
    private static void awaitInterrupt() {
        while (!Thread.currentThread().isInterrupted()) {
            LockSupport.park();
        }
    }

    @Test
    void a_lock_has_one_holder_until_any_thread_unlocks_it() throws Exception {
        SimpleLock lock = hold("a");
        assertEquals(client.holders("a").get(0).token(), fencingToken());
        assertThrows(UnsupportedOperationException.class, () -> lock.extend(HOUR, ZERO));
        assertTrue(lock("a", HOUR, ZERO).isEmpty());
        CompletableFuture.runAsync(lock::unlock).get();
        assertThrows(IllegalStateException.class, PalisadeLockProvider::fencingToken);
        client.lock("a").acquire().close();
    }

    @Test
    void a_second_unlock_leaves_the_lock_to_its_next_holder() throws Exception {
        SimpleLock first = hold("a");
        first.unlock();
        SimpleLock next = hold("a");
        first.unlock();
        assertEquals(client.holders("a").get(0).token(), fencingToken());
        next.unlock();
    }

    @Test
    void lock_at_least_for_outlasts_the_job_and_has_a_limit() {
        lock("a", HOUR, HOUR).orElseThrow().unlock();
        assertTrue(lock("a", HOUR, ZERO).isEmpty());
        var error = assertThrows(LockException.class, () -> lock("b", Duration.ofDays(1), HOUR.plusSeconds(1)));
        assertTrue(error.getMessage().contains("shorten lockAtLeastFor"), error.getMessage());
    }

    @Test
    void lock_at_most_for_interrupts_the_job_and_keeps_the_lock_while_it_stops() throws Exception {
        provider = new PalisadeLockProvider(client, Duration.ofMinutes(4), Duration.ofMinutes(2));
        SimpleLock lock = lock("a", Duration.ofMillis(100), ZERO).orElseThrow();
        assertThrows(InterruptedException.class, () -> Thread.sleep(60_000));
        assertThrows(LockLostException.class, PalisadeLockProvider::fencingToken);
        assertTrue(lock("a", HOUR, ZERO).isEmpty());
        assertThrows(LockLostException.class, lock::unlock);
        client.lock("a").acquire().close();
    }

    @Test
    void a_job_that_hangs_loses_its_lock_after_the_stop_time() throws Exception {
        SimpleLock lock = lock("a", Duration.ofMillis(100), ZERO).orElseThrow();
        assertThrows(InterruptedException.class, () -> Thread.sleep(60_000));
        client.lock("a").acquire().close();
        assertThrows(LockLostException.class, lock::unlock);
    }

    @Test
    void closing_the_client_interrupts_the_job_but_not_the_threads_next_job() {
        SimpleLock lock = hold("a");
        var closing = CompletableFuture.runAsync(client::close);
        awaitInterrupt();
        assertThrows(LockLostException.class, lock::unlock);
        assertFalse(Thread.interrupted());
        closing.join();
    }

    @Test
    void unlock_keeps_the_applications_own_interrupt() {
        SimpleLock lock = hold("a");
        Thread.currentThread().interrupt();
        lock.unlock();
        assertTrue(Thread.interrupted());
    }

    @Test
    void an_inner_job_cannot_hide_the_loss_of_an_outer_lock() {
        try (var fake = new FakeCluster()) {
            provider = new PalisadeLockProvider(fake.client());
            SimpleLock outer = hold("outer");
            SimpleLock inner = hold("inner");
            CompletableFuture.runAsync(() -> fake.lose("outer")).join();
            assertThrows(InterruptedException.class, () -> Thread.sleep(60_000));
            assertThrows(LockLostException.class, PalisadeLockProvider::fencingToken);
            inner.unlock();
            assertTrue(Thread.interrupted());
            assertThrows(LockLostException.class, outer::unlock);
        }
    }

    @Test
    void an_inner_job_cannot_hide_a_loss_that_came_before_it() {
        try (var fake = new FakeCluster()) {
            provider = new PalisadeLockProvider(fake.client());
            var isInterrupted = new AtomicBoolean();
            assertThrows(LockLostException.class, () -> runJob("outer", () -> {
                CompletableFuture.runAsync(() -> fake.lose("outer")).join();
                assertThrows(InterruptedException.class, () -> Thread.sleep(60_000));
                runJob("inner", () -> assertThrows(LockLostException.class, PalisadeLockProvider::fencingToken));
                isInterrupted.set(Thread.interrupted());
            }));
            assertTrue(isInterrupted.get());
        }
    }

    @Test
    void a_lock_that_is_left_to_expire_does_not_disturb_later_jobs() {
        leaveToExpire("before the jobs");
        runJob("a", PalisadeLockProvider::fencingToken);
        assertFalse(Thread.interrupted());

        runJob("a", () -> leaveToExpire("inside a job"));
        assertFalse(Thread.interrupted());
        runJob("a", PalisadeLockProvider::fencingToken);
        assertFalse(Thread.interrupted());
        assertThrows(IllegalStateException.class, PalisadeLockProvider::fencingToken);
    }

    @Test
    void an_outage_is_an_error_and_not_a_busy_lock() {
        try (var impatient = PalisadeClient.builder(node.endpoint()).timeout(Duration.ofMillis(200)).build()) {
            provider = new PalisadeLockProvider(impatient);
            node.close();
            assertInstanceOf(UnavailableException.class, assertThrows(LockException.class, () -> hold("a")).getCause());
        }
    }
}
