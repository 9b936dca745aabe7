package palisade.client;

import static java.time.Duration.ofHours;
import static java.time.Duration.ofMillis;
import static java.time.Duration.ofSeconds;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static palisade.client.TestCluster.SHORT_TTL;
import static palisade.client.TestCluster.TEST_TIMEOUT;
import static palisade.client.TestCluster.eventually;

import java.time.temporal.ChronoUnit;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInfo;

/** Tests the guarantees of locks on a real cluster. */
class LocksTest {
    private static TestCluster cluster;
    private static final ExecutorService THREADS = Executors.newVirtualThreadPerTaskExecutor();

    private PalisadeClient client;
    private String name;

    @BeforeAll
    static void start() throws Exception {
        cluster = new TestCluster();
    }

    @AfterAll
    static void stop() throws Exception {
        THREADS.shutdownNow();
        cluster.close();
    }

    @BeforeEach
    void connect(TestInfo test) {
        client = PalisadeClient.builder(cluster.url).owner("tests").timeout(ofMillis(TEST_TIMEOUT)).build();
        name = test.getTestMethod().orElseThrow().getName();
    }

    @Test
    void a_mode_applies_to_the_lock_that_was_named_last() throws Exception {
        try (var both = client.lock(name + "/write").and(name + "/read").shared().acquire()) {
            assertEquals(List.of(name + "/write", name + "/read"), List.copyOf(both.tokens().keySet()));
            assertEquals("exclusive", client.holders(both.name()).get(0).mode());
            assertEquals("shared", client.holders(name + "/read").get(0).mode());
        }
    }

    @Test
    void a_loss_is_reported_once_by_the_listener_and_by_every_use_and_at_the_end() throws Exception {
        List<LockLostException> reported = Collections.synchronizedList(new ArrayList<>());
        var lock = client.lock(name).ttl(SHORT_TTL).onLost(reported::add).acquire();
        cluster.revoke(name);
        eventually("the loss is reported", () -> !reported.isEmpty());
        assertFalse(lock.isHeld());
        String message = assertThrows(LockLostException.class, lock::token).getMessage();
        assertTrue(message.contains("its lease expired or was revoked"), message);
        assertThrows(LockLostException.class, lock::close);
        lock.close(); // A second call does nothing.
        assertEquals(1, reported.size());

        // If the work throws, its exception is thrown, and the loss is attached as a suppressed exception.
        var error = assertThrows(ArithmeticException.class, () -> {
            try (var other = client.lock(name).acquire()) {
                cluster.revoke(name);
                eventually("it is lost", () -> !other.isHeld());
                throw new ArithmeticException();
            }
        });
        assertTrue(error.getSuppressed()[0] instanceof LockLostException);
    }

    @Test
    void an_interrupted_thread_leaves_neither_a_place_in_the_queue_nor_a_lock() throws Exception {
        var lock = client.lock(name).acquire();
        Thread waiter = new Thread(() -> assertThrows(InterruptedException.class, () -> client.lock(name).ttl(ofHours(1)).acquire()));
        waiter.start();
        eventually("it waits", () -> cluster.waiters(name) == 1);
        waiter.interrupt();
        waiter.join();
        assertEquals(0, cluster.waiters(name));

        // An interrupted thread can still release its lock.
        Thread.currentThread().interrupt();
        lock.close();
        assertTrue(Thread.interrupted());
        assertEquals(0, cluster.holders(name));

        for (int round = 0; round < 50; round++) {
            // The interrupt comes before, during or after the request.
            Thread taker = new Thread(() -> assertThrows(InterruptedException.class, () -> {
                client.lock(name).ttl(ofHours(1)).acquire().close();
                Thread.sleep(TEST_TIMEOUT);
            }));
            taker.start();
            Thread.sleep(0, 100_000 * round % 1_000_000);
            taker.interrupt();
            taker.join();
            assertEquals(0, cluster.holders(name), "round " + round);
        }
    }

    @Test
    void a_closed_client_ends_waits_and_reports_its_locks_as_lost() throws Exception {
        List<LockLostException> reported = Collections.synchronizedList(new ArrayList<>());
        var lock = client.lock(name).onLost(reported::add).acquire();
        Future<?> waiter = THREADS.submit((Callable<?>) () -> client.lock(name).ttl(ofHours(1)).acquire());
        eventually("it waits", () -> cluster.waiters(name) == 1);
        client.close();
        assertEquals(0, cluster.waiters(name));
        assertEquals("the client was closed", assertThrows(ExecutionException.class, waiter::get).getCause().getMessage());
        eventually("the loss is reported", () -> !reported.isEmpty());
        assertThrows(LockLostException.class, lock::check);
        assertThrows(IllegalStateException.class, () -> client.lock("other").acquire());
    }

    @Test
    void close_waits_until_a_holder_has_stopped() throws Exception {
        var started = new CountDownLatch(1);
        Future<?> holder = THREADS.submit((Callable<?>) () -> client.lock(name).call(() -> {
            started.countDown();
            eventually("the client is closed", () -> client.cluster.isClosed);
            Thread.sleep(200);
            return null;
        }));
        started.await();
        client.close();
        assertEquals(0, cluster.holders(name));
        assertTrue(assertThrows(ExecutionException.class, holder::get).getCause() instanceof LockLostException);
    }

    @Test
    void work_is_called_with_the_lock_and_cannot_wait_for_itself() throws Exception {
        RefusedException error = assertThrows(RefusedException.class, () -> client.lock(name).call(() -> {
            assertEquals(1, cluster.holders(name));
            return client.lock(name).acquire();
        }));
        assertEquals("already_held", error.code());
        error = assertThrows(RefusedException.class, () -> client.lock(name).permits(2, 3).call(
                () -> client.lock(name).permits(2, 3).timeout(ofSeconds(5)).acquire()));
        assertEquals("already_held", error.code());
        assertEquals("done", client.lock(name).call(() -> "done"));
        assertEquals(0, cluster.holders(name));
    }

    @Test
    void a_reader_waits_for_itself_only_behind_a_writer() throws Exception {
        var writer = new FutureTask<>(() -> client.lock(name).timeout(ChronoUnit.FOREVER.getDuration()).acquire());
        try (var other = THREADS.submit(() -> client.lock(name + "/other").acquire()).get()) {
            client.lock(name).shared().call(() -> {
                LockRequest both = client.lock(name).shared().and(other.name()).timeout(ofSeconds(3));
                assertEquals("wait_timeout", assertThrows(LockHeldException.class, both::acquire).code());
                eventually("nobody waits", () -> cluster.waiters(name) == 0);

                THREADS.execute(writer);
                eventually("the writer waits", () -> cluster.waiters(name) == 1);
                LockRequest again = client.lock(name).shared().timeout(ofMillis(TEST_TIMEOUT));
                assertEquals("already_held", assertThrows(LockHeldException.class, again::acquire).code());
                return null;
            });
        }
        writer.get().close();
    }

    @Test
    void a_forgotten_lock_stays_held() throws Exception {
        client.lock(name).ttl(SHORT_TTL).acquire();
        for (int second = 0; second < SHORT_TTL.toSeconds() + 2; second++) {
            System.gc();
            Thread.sleep(1_000);
        }
        assertEquals(1, cluster.holders(name));
    }

    @Test
    void wrong_arguments_are_refused_before_anything_is_sent() {
        assertThrows(IllegalArgumentException.class, () -> PalisadeClient.of(""));
        String tooShort = assertThrows(IllegalArgumentException.class, () -> client.lock(name).ttl(ofSeconds(2)).acquire()).getMessage();
        assertTrue(tooShort.contains("use 2665 ms or more"), tooShort);
        assertThrows(IllegalArgumentException.class, () -> client.lock(name).shared().permits(1, 2));
        assertThrows(IllegalArgumentException.class, () -> client.lock(name).ttl(ofSeconds(-1)));
        assertThrows(IllegalArgumentException.class, () -> client.lock(name).metadata(Collections.singletonMap("zone", null)));
        assertThrows(IllegalArgumentException.class, () -> PalisadeClient.builder("a").token("a\nb").build());
        assertEquals("invalid_request", assertThrows(RefusedException.class, () -> client.lock("a\nb").acquire()).code());
    }

    /** On a busy machine, a call can end before it has met the fault. */
    private static void eventuallyUnavailable(PalisadeClient client, String reason) throws Exception {
        eventually("the error says " + reason,
                () -> assertThrows(UnavailableException.class, () -> client.holders("a")).getMessage().contains(reason));
    }

    @Test
    void a_connection_that_is_closed_without_an_answer_is_explained() throws Exception {
        try (var nodes = new ScriptedNodes(1, request -> null)) {
            eventuallyUnavailable(nodes.client().timeout(ofSeconds(1)).build(), "connection was closed");
        }
    }
}
