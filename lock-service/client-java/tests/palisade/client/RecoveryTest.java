package palisade.client;

import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static palisade.client.BootClock.now;
import static palisade.client.RawServer.FREE;
import static palisade.client.RawServer.response;
import static palisade.client.TestCluster.TEST_TIMEOUT;
import static palisade.client.TestCluster.eventually;

import java.io.IOException;
import java.net.Socket;
import java.net.http.HttpClient;
import java.net.http.HttpTimeoutException;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ForkJoinPool;
import java.util.concurrent.FutureTask;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicInteger;
import javax.net.ssl.SSLContext;
import org.junit.jupiter.api.Test;

/** Tests that the client recovers from dead connections, dead threads, slow responses and a busy JVM. */
class RecoveryTest {
    private static final int IDLE_CONNECTIONS = 100;

    private static Exchange.Reply send(PalisadeClient client, boolean isWait) throws Exception {
        var request = new Transport.Request("/", Map.of(), "{}", isWait, reply -> true);
        return client.cluster.transport.send(client.cluster.nodes.get(0), request, TEST_TIMEOUT);
    }

    /** A burst leaves idle connections. Then the balancer forgets them, and treats their requests in this way. */
    private static void callAfterBurst(HttpClient own, RawServer.Script forgotten) throws Exception {
        var burst = new CountDownLatch(IDLE_CONNECTIONS);
        Set<Socket> idle = ConcurrentHashMap.newKeySet();
        try (var balancer = new RawServer((head, connection) -> {
            if (idle.contains(connection)) {
                return forgotten.respond(head, connection);
            }
            if (head.startsWith("POST / ")) {
                idle.add(connection);
                burst.countDown();
                burst.await();
            }
            return response(200, head.contains("/v1/cancel") ? "{\"result\":\"\",\"position\":\"1.0\"}" : FREE);
        }); var client = balancer.client().httpClient(own).build()) {
            client.holders("a");
            List<FutureTask<?>> requests = new ArrayList<>();
            for (int number = 0; number < IDLE_CONNECTIONS; number++) {
                // On a busy machine, connecting can take longer than the client waits. The burst needs all connections.
                requests.add(new FutureTask<>(() -> {
                    eventually("the request is answered", () -> send(client, false) != null);
                    return null;
                }));
                new Thread(requests.get(number)).start();
            }
            for (FutureTask<?> request : requests) {
                request.get();
            }
            // A POST, because the JDK itself repeats a GET.
            new Call(client.cluster, "/v1/cancel", Map.of()).until(now() + TEST_TIMEOUT / 2).answer();
        }
    }

    @Test
    void a_call_gets_past_idle_connections_that_are_reset() throws Exception {
        for (HttpClient own : new HttpClient[] {null, HttpClient.newHttpClient()}) {
            callAfterBurst(own, (head, connection) -> {
                connection.setSoLinger(true, 0);
                throw new IOException("reset");
            });
        }
    }

    @Test
    void a_call_gets_past_idle_connections_that_are_silent() throws Exception {
        callAfterBurst(null, (head, connection) -> "");
    }

    @Test
    void calls_and_watches_outlive_the_thread_of_the_http_client() throws Exception {
        String event = "data: {\"type\":\"granted\",\"lock\":\"a\",\"position\":\"2.0\"}\n\n";
        for (boolean isWatch : List.of(false, true)) {
            try (var node = new RawServer((head, connection) -> response(200, isWatch ? event : FREE))) {
                var job = new ThreadGroup("job");
                var building = new FutureTask<>(node.client()::build);
                new Thread(job, building).start();
                try (var client = building.get(); var watch = client.watch("a")) {
                    eventually("the threads have ended", () -> {
                        job.interrupt();
                        return job.activeCount() == 0;
                    });
                    var asking = new FutureTask<>(() -> isWatch ? watch.next() : client.holders("a"));
                    new Thread(asking).start();
                    eventually("the node has answered", asking::isDone);
                    asking.get();
                }
            }
        }
    }

    @Test
    void a_lasting_failure_replaces_the_http_client_ever_more_rarely() throws Exception {
        SSLContext tls = SSLContext.getDefault();
        var own = new OwnClient(() -> tls, new Threads().http, new OwnClient.Key(null, null), () -> TEST_TIMEOUT);
        Set<HttpClient> seen = new HashSet<>();
        long began = now();
        eventually("it is replaced twice", () -> {
            try (var loan = own.borrow()) {
                own.recordFailure(loan.client(), "http://down");
                return seen.add(loan.client()) && seen.size() == 3;
            }
        });
        assertTrue(now() - began > 2_500);
    }

    @Test
    void the_third_attempt_at_one_address_has_four_seconds() throws Exception {
        var attempts = new AtomicInteger();
        try (var node = new RawServer((head, connection) ->
                head.contains("/v1/") && attempts.incrementAndGet() > 2 ? response(200, FREE) : response(502, ""))) {
            node.client().build().holders("a");
            List<String> heads = node.heads.stream().filter(head -> head.contains("/v1/")).limit(3).toList();
            assertTrue(heads.toString().matches("(?s).*palisade-timeout-ms: (3600|7200).*"), heads.toString());
        }
    }

    @Test
    void a_cut_wait_is_noticed_while_the_common_pool_is_busy() throws Exception {
        var gate = new Semaphore(0);
        int tasks = ForkJoinPool.getCommonPoolParallelism();
        var started = new CountDownLatch(tasks);
        for (int task = 0; task < tasks; task++) {
            ForkJoinPool.commonPool().execute(() -> {
                started.countDown();
                gate.acquireUninterruptibly();
            });
        }
        try (var node = new RawServer((head, connection) -> {
            throw new IOException("cut");
        })) {
            started.await();
            var error = assertThrows(IOException.class, () -> send(node.client().build(), true));
            assertFalse(error instanceof HttpTimeoutException);
        } finally {
            gate.release(tasks);
        }
    }
}
