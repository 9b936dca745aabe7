package palisade.client;

import static java.time.Duration.ofHours;
import static java.time.Duration.ofMillis;
import static java.util.concurrent.TimeUnit.DAYS;
import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static palisade.client.TestCluster.TEST_TIMEOUT;
import static palisade.client.TestCluster.eventually;

import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.FutureTask;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.Lock;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import palisade.client.ScriptedNodes.Answer;
import palisade.client.testing.FakeCluster;
import palisade.client.testing.TestNode;

/** Tests the contracts of {@link Lock}, and what a loss does to them. */
class FencedLockTest {
    private final FakeCluster cluster = new FakeCluster();
    private final AtomicInteger waits = new AtomicInteger();
    private final PalisadeClient client = cluster.client(options -> options.timeout(ofMillis(TEST_TIMEOUT))
            .observer(step -> waits.addAndGet(step.kind() == Observation.Kind.WAITING ? 1 : 0)));
    private final FencedLock lock = client.lock("a").ttl(ofHours(1)).asLock();
    private int counter;

    @AfterEach
    void stop() {
        cluster.close();
    }

    private static <T> T inOtherThread(Callable<T> work) throws Exception {
        var task = new FutureTask<>(work);
        new Thread(task).start();
        return task.get(TEST_TIMEOUT, MILLISECONDS);
    }

    private Thread startWaiter(FutureTask<?> waiter) throws Exception {
        Thread thread = new Thread(waiter);
        thread.start();
        eventually("it waits", client.cluster.nodes.get(0)::hasWaits);
        return thread;
    }

    @Test
    void a_thread_can_lock_again_through_any_object_of_the_name() throws Exception {
        FencedLock same = client.lock("a").asLock();
        lock.lock();
        long token = lock.token();
        same.lockInterruptibly();
        assertTrue(lock.tryLock() && same.tryLock(1, DAYS));
        for (int count = 4; count > 0; count--) {
            assertEquals(List.of(count, token), List.of(lock.getHoldCount(), same.token()));
            assertTrue(cluster.isHeld("a") && same.isHeldByCurrentThread());
            same.unlock();
        }
        assertFalse(cluster.isHeld("a") || lock.isHeldByCurrentThread());
        assertThrows(IllegalMonitorStateException.class, lock::unlock);
        lock.lock();
        assertTrue(lock.token() > token);
        lock.unlock();
    }

    @Test
    void another_thread_or_client_is_not_the_holder() throws Exception {
        lock.lock();
        inOtherThread(() -> {
            assertFalse(lock.tryLock() || lock.tryLock(-1, DAYS) || client.lock("a").asLock().tryLock(100, MILLISECONDS));
            assertFalse(lock.isHeldByCurrentThread());
            assertEquals(0, lock.getHoldCount());
            assertThrows(IllegalMonitorStateException.class, lock::token);
            return assertThrows(IllegalMonitorStateException.class, lock::unlock);
        });
        assertFalse(cluster.client().lock("a").asLock().tryLock());
        lock.unlock();
    }

    @Test
    void threads_of_two_clients_count_without_losing_a_step() throws Exception {
        try (var node = TestNode.start()) {
            List<FutureTask<?>> workers = new ArrayList<>();
            for (int clients = 0; clients < 2; clients++) {
                PalisadeClient real = node.client(options -> options.timeout(ofMillis(TEST_TIMEOUT)));
                for (int threads = 0; threads < 2; threads++) {
                    workers.add(new FutureTask<>(() -> count(real.lock("a").ttl(ofHours(1)).asLock()), null));
                }
            }
            workers.forEach(worker -> new Thread(worker).start());
            for (FutureTask<?> worker : workers) {
                worker.get();
            }
            assertEquals(40, counter);
        }
    }

    private void count(Lock guard) {
        for (int step = 0; step < 10; step++) {
            guard.lock();
            try {
                int seen = counter;
                Thread.yield();
                counter = seen + 1;
            } finally {
                guard.unlock();
            }
        }
    }

    @Test
    void lock_outlasts_an_interrupt_and_keeps_the_flag() throws Exception {
        cluster.hold("a");
        var waiter = new FutureTask<>(() -> {
            lock.lock();
            lock.unlock();
            return Thread.interrupted();
        });
        startWaiter(waiter).interrupt();
        eventually("it waits again", () -> waits.get() == 2);
        cluster.free("a");
        assertTrue(waiter.get(TEST_TIMEOUT, MILLISECONDS));

        Thread.currentThread().interrupt();
        assertTrue(lock.tryLock());
        lock.unlock();
        assertTrue(Thread.interrupted());
    }

    @Test
    void an_interrupt_ends_the_interruptible_methods_even_for_the_holder() throws Exception {
        lock.lock();
        for (Callable<?> wait : List.<Callable<?>>of(() -> lock.tryLock(Long.MAX_VALUE, DAYS), () -> {
            lock.lockInterruptibly();
            return null;
        })) {
            var waiter = new FutureTask<>(() -> assertThrows(InterruptedException.class, wait::call));
            startWaiter(waiter).interrupt();
            waiter.get(TEST_TIMEOUT, MILLISECONDS);

            Thread.currentThread().interrupt();
            assertThrows(InterruptedException.class, wait::call);
            assertFalse(Thread.interrupted());
        }
        lock.unlock();
        assertFalse(cluster.isHeld("a"));
    }

    @Test
    void after_a_loss_each_unlock_throws_and_then_the_lock_works_again() {
        lock.lock();
        lock.lock();
        cluster.lose("a");
        assertThrows(LockLostException.class, lock::lock);
        assertThrows(LockLostException.class, lock::tryLock);
        assertThrows(LockLostException.class, lock::token);
        assertEquals(2, lock.getHoldCount());
        assertThrows(LockLostException.class, lock::unlock);
        assertFalse(lock.isHeldByCurrentThread());
        assertThrows(LockLostException.class, lock::unlock);
        assertThrows(IllegalMonitorStateException.class, lock::unlock);
        lock.lock();
        lock.unlock();
    }

    @Test
    void a_thread_that_unlocks_only_what_it_still_holds_can_lock_again() {
        lock.lock();
        cluster.lose("a");
        assertFalse(lock.isHeldByCurrentThread());
        lock.lock();
        lock.unlock();
        assertFalse(cluster.isHeld("a"));
        // If outer code had locked it before the loss, it still learns of that.
        assertThrows(LockLostException.class, lock::unlock);
        assertThrows(IllegalMonitorStateException.class, lock::unlock);
    }

    @Test
    void tryLock_throws_if_the_outcome_is_unknown() throws Exception {
        Answer taken = Answer.problem(503, "held_back", true);
        // The first answer is lost. The later ones do not show whether the first request had an effect.
        for (Answer later : new Answer[] {null, taken}) {
            var acquires = new AtomicInteger();
            try (var nodes = new ScriptedNodes(1, request -> !request.path().equals("/v1/acquire")
                    ? Answer.of(200, ScriptedNodes.LEASE) : acquires.incrementAndGet() == 1 ? null : later);
                    var unsure = nodes.client().timeout(ofMillis(3_000)).build()) {
                FencedLock unknown = unsure.lock("a").asLock();
                assertTrue(assertThrows(PalisadeException.class, unknown::tryLock).maybeApplied());
                assertEquals(0, unknown.getHoldCount());
            }
        }
    }

    @Test
    void tryLock_throws_if_an_administrator_ends_its_wait() throws Exception {
        Answer revoked = Answer.of(409, Map.of("code", "lease_ended", "lease_end", "lease_revoked_by_id",
                "retryable", false, "outcome", "not_applied"));
        try (var nodes = new ScriptedNodes(1, request -> revoked); var ended = nodes.client().build()) {
            assertThrows(LockHeldException.class, () -> ended.lock("a").asLock().tryLock(1, DAYS));
        }
    }

    @Test
    void a_thread_does_not_wait_for_its_own_lock_of_the_other_kind() throws Exception {
        assertEquals("already_held", assertThrows(LockHeldException.class,
                () -> client.lock("a").call(() -> lock.tryLock(TEST_TIMEOUT, MILLISECONDS))).code());
        lock.lock();
        assertEquals("already_held", assertThrows(LockHeldException.class,
                client.lock("a").timeout(ofMillis(TEST_TIMEOUT))::acquire).code());
        lock.unlock();
    }

    @Test
    void asLock_keeps_the_options_of_the_moment_and_refuses_those_that_do_not_fit() throws Exception {
        LockRequest request = client.lock("a").owner("early").value("early");
        FencedLock early = request.asLock();
        request.owner("late").value("late").shared();
        assertTrue(early.tryLock());
        Holder holder = client.holders("a").get(0);
        assertEquals(List.of("early", "early"), List.of(holder.owner(), holder.value()));
        early.unlock();
        for (LockRequest wrong : List.of(request, client.lock("a").and("b"), client.lock("a").permits(1, 2),
                client.lockOneOf(List.of("a")), client.lock("a").timeout(ofHours(1)))) {
            assertThrows(IllegalArgumentException.class, wrong::asLock);
        }
        assertThrows(UnsupportedOperationException.class, lock::newCondition);
    }
}
