package palisade.client;

import static java.time.Duration.ofMillis;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static palisade.client.BootClock.now;
import static palisade.client.ScriptedNodes.GRANT;
import static palisade.client.TestCluster.TEST_TIMEOUT;
import static palisade.client.TestCluster.eventually;

import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.atomic.AtomicReference;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import palisade.client.ScriptedNodes.Answer;
import palisade.client.testing.TestNode;

/** Tests that a release never delays the notice of a loss, and that the lease is still revoked. */
@Timeout(value = 120, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
class ReleasesTest {
    private static final String REVOKE = "/v1/leases/revoke";
    private static final Duration HOUR = Duration.ofHours(1);
    private static final Answer LONG_GRANT =
            Answer.of(200, Map.of("ttl_ms", HOUR.toMillis(), "renew_after_ms", HOUR.toMillis() / 3, "granted", true));

    /** The long stop time keeps the client from revoking the lease by itself. */
    private static LockRequest soonLost(PalisadeClient client) {
        return client.lock("a").ttl(HOUR).stopTime(Duration.ofMinutes(10)).maximumHold(ofMillis(1));
    }

    /** Takes all of the client's turns for releases, so that no further release can be sent. */
    private static void blockRequests(PalisadeClient client) {
        client.cluster.urgentRequests.drainPermits();
    }

    private static Void awaitLoss(PalisadeClient client, Callable<Boolean> isHeld) throws Exception {
        blockRequests(client);
        eventually("the lock is lost", () -> !isHeld.call());
        return null;
    }

    private static void assertRevokedLater(ScriptedNodes nodes, PalisadeClient client) throws Exception {
        assertEquals(List.of(), nodes.at(REVOKE));
        client.cluster.urgentRequests.release();
        eventually("the lease is revoked", () -> !nodes.at(REVOKE).isEmpty());
    }

    private static void assertShorterThanAWait(long began) {
        long took = now() - began;
        assertTrue(took < Lease.MAX_RELEASE_WAIT - 100, "it took " + took + " ms");
    }

    @ParameterizedTest
    @ValueSource(strings = {"close", "unlock", "once"})
    void a_loss_is_reported_before_the_revocation_can_be_sent(String call) throws Exception {
        try (var nodes = new ScriptedNodes(1, request -> LONG_GRANT); var client = nodes.client().build()) {
            assertThrows(LockLostException.class, () -> {
                switch (call) {
                    case "close" -> {
                        try (var lock = soonLost(client).acquire()) {
                            awaitLoss(client, lock::isHeld);
                        }
                    }
                    case "unlock" -> {
                        FencedLock lock = soonLost(client).asLock();
                        lock.lock();
                        awaitLoss(client, lock::isHeldByCurrentThread);
                        lock.unlock();
                    }
                    default -> soonLost(client).once("run", lock -> awaitLoss(client, lock::isHeld));
                }
            });
            assertRevokedLater(nodes, client);
        }
    }

    @Test
    void a_release_waits_for_its_turn_only_until_the_local_deadline() throws Exception {
        try (var nodes = new ScriptedNodes(1, request -> Answer.of(200, ScriptedNodes.GRANT));
                var client = nodes.client().build()) {
            HeldLock lock = client.lock("a").acquire();
            blockRequests(client);
            lock.close();
            assertRevokedLater(nodes, client);
        }
    }

    @Test
    void a_result_that_is_rejected_as_too_late_is_reported_before_the_revocation_is_confirmed() throws Exception {
        try (var nodes = new ScriptedNodes(1, request -> {
            Thread.sleep(request.path().equals(REVOKE) ? TEST_TIMEOUT : 0);
            return request.path().equals("/v1/finish") ? Answer.problem(409, "token_stale", false) : LONG_GRANT;
        })) {
            var endedAt = new AtomicLong();
            LockRequest job = nodes.client().build().lock("a");
            assertThrows(LockLostException.class, () -> job.once("run", lock -> { endedAt.set(now()); }));
            assertShorterThanAWait(endedAt.get());
            eventually("the revocation is sent", () -> !nodes.at(REVOKE).isEmpty());
        }
    }

    @Test
    void a_thread_that_knows_of_its_loss_is_not_blocked_by_its_old_lease() throws Exception {
        try (var node = TestNode.start()) {
            FencedLock lock = soonLost(node.client(options -> options.timeout(ofMillis(TEST_TIMEOUT)))).asLock();
            for (int round = 0; round < 20; round++) {
                assertTrue(lock.tryLock(), "round " + round);
                eventually("the lock is lost", () -> !lock.isHeldByCurrentThread());
            }
        }
    }

    /** Closes a lost lock just before the JVM halts. */
    static final class Exiting {
        public static void main(String[] arguments) throws Exception {
            var client = PalisadeClient.builder(arguments[0]).timeout(ofMillis(TEST_TIMEOUT)).build();
            HeldLock lock = soonLost(client).acquire();
            eventually("the lock is lost", () -> !lock.isHeld());
            switch (arguments[1]) {
                case "in main" -> assertThrows(LockLostException.class, lock::close);
                case "in a shutdown hook" -> Runtime.getRuntime().addShutdownHook(new Thread(lock::close));
                default -> {
                    client.cluster.forget(lock.lease); // As after a loss in an outage.
                    assertThrows(LockLostException.class, lock::close);
                    client.close();
                    Runtime.getRuntime().halt(0);
                }
            }
        }
    }

    @ParameterizedTest
    @ValueSource(strings = {"in main", "in a shutdown hook", "before the client is closed"})
    void a_process_that_exits_revokes_the_lost_lock_that_it_has_closed(String where) throws Exception {
        // Only a process that waits sends the second attempt.
        var attempts = new AtomicInteger();
        try (var nodes = new ScriptedNodes(2, request -> {
            if (request.path().equals(REVOKE) && attempts.incrementAndGet() == 1) {
                Thread.sleep(500);
                return Answer.problem(503, "no_leader", true);
            }
            return LONG_GRANT;
        })) {
            run(Exiting.class, nodes, where);
            eventually("the lease is revoked", () -> attempts.get() > 1);
        }
    }

    /** Leaves so many releases to the background that they take twice as long as the wait for a single one. */
    static final class Burst {
        static final int LOCKS = 12 * Cluster.MAX_PARALLEL_REQUESTS;

        public static void main(String[] arguments) throws Exception {
            var client = PalisadeClient.builder(arguments[0]).timeout(ofMillis(TEST_TIMEOUT)).build();
            List<Lease> leases = new ArrayList<>();
            for (int number = 0; number < LOCKS; number++) {
                leases.add(client.newLease(client.lock("a").ttl(HOUR)));
            }
            client.lock("a").acquire().close();
            leases.forEach(lease -> client.cluster.releaseLater(lease::free));
            if (arguments[1].equals("close")) {
                client.close();
                Runtime.getRuntime().halt(0);
            }
        }
    }

    @ParameterizedTest
    @ValueSource(strings = {"close", "exit"})
    void a_burst_of_releases_is_finished_while_the_cluster_makes_progress(String end) throws Exception {
        try (var nodes = new ScriptedNodes(1, request -> {
            Thread.sleep(request.path().equals(REVOKE) ? Lease.MAX_RELEASE_WAIT / 6 : 0);
            return LONG_GRANT;
        })) {
            assertEquals("", run(Burst.class, nodes, end));
            assertEquals(Burst.LOCKS + 1, nodes.at(REVOKE).stream().map(request -> request.body().get("lease")).distinct().count());
        }
    }

    @ParameterizedTest
    @ValueSource(strings = {"close", "exit"})
    void releases_that_are_given_up_in_an_outage_are_logged(String end) throws Exception {
        try (var nodes = new ScriptedNodes(1,
                request -> request.path().equals(REVOKE) ? Answer.problem(503, "no_leader", true) : LONG_GRANT)) {
            String log = run(Burst.class, nodes, end);
            assertTrue(log.contains("leases that were not released"), log);
        }
    }

    /** Returns what the program has printed. */
    private static String run(Class<?> program, ScriptedNodes nodes, String argument) throws Exception {
        Process process = new ProcessBuilder(Path.of(System.getProperty("java.home"), "bin", "java").toString(),
                "-XX:TieredStopAtLevel=1", "-cp", System.getProperty("java.class.path"), program.getName(),
                String.join(",", nodes.urls), argument).redirectErrorStream(true).start();
        try {
            assertTrue(process.waitFor(TEST_TIMEOUT, TimeUnit.MILLISECONDS));
            String printed = new String(process.getInputStream().readAllBytes());
            assertEquals(0, process.exitValue(), printed);
            return printed;
        } finally {
            process.destroyForcibly();
        }
    }

    @Test
    void acquire_returns_no_lock_of_a_closed_client() throws Exception {
        var client = new AtomicReference<PalisadeClient>();
        try (var nodes = new ScriptedNodes(1, request -> {
            if (request.path().equals("/v1/acquire")) {
                new Thread(client.get()::close).start();
                eventually("it is closed", () -> client.get().cluster.isClosed);
            }
            return Answer.of(200, GRANT);
        })) {
            client.set(nodes.client().build());
            assertThrows(IllegalStateException.class, () -> client.get().lock("a").acquire());
            assertTrue(nodes.paths().contains("/v1/leases/revoke"));
        }
    }
}
