package palisade.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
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
import java.net.SocketTimeoutException;
import java.net.http.HttpClient;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ForkJoinPool;
import java.util.concurrent.FutureTask;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.Test;

/** Tests that the client recovers from dead connections, interrupted threads, slow responses and a busy JVM. */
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
    void an_idle_connection_that_the_server_has_closed_gets_no_request() throws Exception {
        try (var node = new RawServer((_, _) -> response(200, FREE)); var client = node.client().build()) {
            send(client, false);
            node.connections.getFirst().shutdownOutput();
            assertEquals(200, send(client, false).status());
            assertEquals(2, node.connections.size());
        }
    }

    @Test
    void time_limits_outlive_an_interrupt_of_the_clients_threads() throws Exception {
        var job = new ThreadGroup("job");
        try (var node = new RawServer((_, _) -> ""); var client = node.client().build()) {
            Runnable timeOut = () -> assertThrows(IOException.class,
                    () -> client.cluster.transport.send(client.cluster.nodes.getFirst(), Transport.HEALTH_CHECK, 100));
            for (int round = 0; round < 2; round++) {
                var asking = new FutureTask<>(timeOut, null);
                new Thread(job, asking).start();
                asking.get(TEST_TIMEOUT, TimeUnit.MILLISECONDS);
                job.interrupt(); // The timer's thread belongs to the group of the thread that has needed it first.
            }
        }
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
            var client = node.client().httpClient(HttpClient.newHttpClient()).build();
            assertFalse(assertThrows(IOException.class, () -> send(client, true)) instanceof SocketTimeoutException);
        } finally {
            gate.release(tasks);
        }
    }
}
