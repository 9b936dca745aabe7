package palisade.client;

import static java.time.Duration.ofHours;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static palisade.client.ScriptedNodes.GRANT;
import static palisade.client.ScriptedNodes.LEASE;
import static palisade.client.TestCluster.eventually;

import java.net.InetAddress;
import java.net.ServerSocket;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Queue;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.CountDownLatch;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;
import palisade.client.ScriptedNodes.Answer;
import palisade.client.ScriptedNodes.Request;

/** Tests that programs get no error when a node fails. */
class OutagesTest {
    private static Answer granted(Request request) {
        return Answer.of(200, request.path().equals("/v1/acquire") ? GRANT : LEASE);
    }

    /** Starts threads that each acquire and release a lock of their own. Returns their errors. */
    private static Queue<Throwable> cycle(PalisadeClient client, int threads) throws InterruptedException {
        Queue<Throwable> errors = new ConcurrentLinkedQueue<>();
        List<Thread> running = IntStream.range(0, threads).mapToObj(number -> new Thread(() -> {
            try {
                client.lock("cycle/" + number).acquire().close();
            } catch (InterruptedException | RuntimeException error) {
                errors.add(error);
            }
        })).toList();
        running.forEach(Thread::start);
        for (Thread thread : running) {
            thread.join();
        }
        return errors;
    }

    @Test
    void a_dead_address_causes_no_error_in_many_threads() throws Exception {
        // The system queues the connections to the silent socket, and nobody ever answers them.
        try (var nodes = new ScriptedNodes(2, OutagesTest::granted);
                var silent = new ServerSocket(0, 1_000, InetAddress.getLoopbackAddress())) {
            for (String dead : List.of("http://127.0.0.1:1", "http://127.0.0.1:" + silent.getLocalPort())) {
                List<String> endpoints = new ArrayList<>(List.of(dead));
                endpoints.addAll(nodes.urls);
                PalisadeClient client = PalisadeClient.builder(endpoints.toArray(String[]::new))
                        .timeout(Duration.ofMillis(TestCluster.TEST_TIMEOUT)).build();
                client.cluster.leader.preferred = 0;
                assertEquals(List.of(), List.copyOf(cycle(client, 400)), dead);
            }
        }
    }

    @Test
    void many_threads_share_few_connections() throws Exception {
        Set<Integer> ports = ConcurrentHashMap.newKeySet();
        try (var nodes = new ScriptedNodes(1, request -> {
            ports.add(request.port());
            return granted(request);
        })) {
            long began = BootClock.now();
            PalisadeClient client = nodes.client().sslContext(RecoveryTest.ownTls()).build();
            assertEquals(List.of(), List.copyOf(cycle(client, 300)));
            // On a busy machine, a request that took too long is repeated on another connection. The server closes some, too.
            int repeats = nodes.requests.size() - 2 * 300;
            // After a timeout, all connections may be replaced, once a second.
            long replaced = 64 * Math.min(repeats, (BootClock.now() - began) / 1_000);
            assertTrue(ports.size() <= 100 + repeats + replaced, ports.size() + " connections, " + repeats + " repeats");
        }
    }

    @Test
    void a_wait_moves_to_another_node_when_its_node_hangs() throws Exception {
        var end = new CountDownLatch(1);
        try (var nodes = new ScriptedNodes(2, request -> {
            if (request.path().equals("/v1/acquire") && Json.number(request.body(), "wait_ms") == 0) {
                return Answer.problem(409, "lock_held", false);
            }
            if (request.node() == 0 && !request.path().equals("/v1/leases")) {
                end.await();
            }
            return granted(request);
        })) {
            PalisadeClient client = nodes.client().build();
            client.cluster.leader.preferred = 0;
            client.lock("a").ttl(ofHours(1)).acquire().close();
            List<Request> waits = nodes.at("/v1/acquire").stream()
                    .filter(request -> Json.number(request.body(), "wait_ms") > 0).toList();
            assertEquals(1, waits.get(waits.size() - 1).node());
            assertEquals(1, waits.stream().map(request -> request.body().get("request_id")).distinct().count());
            end.countDown();
        }
    }

    @Test
    void a_release_continues_in_the_background_until_it_is_confirmed() throws Exception {
        boolean[] isDown = {false};
        try (var nodes = new ScriptedNodes(1, request -> isDown[0] && request.path().equals("/v1/leases/revoke")
                ? Answer.problem(503, "no_leader", true) : granted(request))) {
            HeldLock lock = nodes.client().build().lock("a").acquire();
            isDown[0] = true;
            long begin = BootClock.now();
            lock.close();
            assertTrue(BootClock.now() - begin < TestCluster.TEST_TIMEOUT / 2, "the caller waits for a short time");
            isDown[0] = false;
            int tried = nodes.at("/v1/leases/revoke").size();
            eventually("it is tried again", () -> nodes.at("/v1/leases/revoke").size() > tried);
        }
    }
}
