package palisade.client;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static palisade.client.RawServer.FREE;
import static palisade.client.RawServer.response;
import static palisade.client.TestCluster.TEST_TIMEOUT;
import static palisade.client.TestCluster.eventually;

import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.Map;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.FutureTask;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** Tests when the client closes its connections, and that no request suffers from it. */
@Timeout(300)
class ClosingTest {
    private static Exchange.Reply send(PalisadeClient client) throws Exception {
        var request = new Transport.Request("/", Map.of(), "{}", false, _ -> true);
        return client.cluster.transport.send(client.cluster.nodes.getFirst(), request, TEST_TIMEOUT);
    }

    /** Only {@code close} ends the connections of this client. */
    private static PalisadeClient keepingConnections(RawServer node) {
        var client = node.client().build();
        client.cluster.transport.idle.maxIdleTime = Long.MAX_VALUE / 2;
        return client;
    }

    @Test
    void close_ends_only_the_connections_of_this_client() throws Exception {
        try (var node = new RawServer((_, _) -> response(200, FREE)); var other = keepingConnections(node)) {
            var client = keepingConnections(node);
            send(client);
            send(other);
            client.close();
            eventually("its connection is closed", node.connections.getFirst()::isClosed);
            assertEquals(200, send(other).status());
            assertEquals(2, node.connections.size());
        }
    }

    @Test
    void close_neither_waits_for_a_request_in_flight_nor_aborts_it() throws Exception {
        var isClosed = new CountDownLatch(1);
        try (var node = new RawServer((_, _) -> isClosed.await(TEST_TIMEOUT, MILLISECONDS) ? response(200, FREE) : "")) {
            var client = keepingConnections(node);
            var sending = new FutureTask<>(() -> send(client));
            new Thread(sending).start();
            eventually("the request has arrived", () -> !node.heads.isEmpty());
            client.close();
            isClosed.countDown();
            assertEquals(200, sending.get().status());
            eventually("its connection is closed", node.connections.getFirst()::isClosed);
        }
    }

    @Test
    void a_release_after_close_frees_the_lock() throws Exception {
        try (var cluster = new TestCluster()) {
            var client = PalisadeClient.builder(cluster.url).timeout(Duration.ofMillis(TEST_TIMEOUT)).build();
            HeldLock lock = client.lock("a").ttl(Duration.ofMinutes(10)).acquire();
            client.close();
            assertThrows(LockLostException.class, lock::close);
            eventually("the lock is free", () -> {
                lock.lease.free(); // A closed client makes one attempt, which can time out on a busy machine.
                return cluster.holders("a") == 0;
            });
        }
    }

    @Test
    void a_watch_keeps_its_connection_after_close_until_it_is_closed_too() throws Exception {
        String event = "data: {\"type\":\"granted\",\"lock\":\"a\",\"position\":\"2.0\"}\n\n";
        try (var node = new RawServer((_, _) -> "HTTP/1.1 200 OK\r\ncontent-length: 9999\r\n\r\n" + event)) {
            var client = keepingConnections(node);
            try (Watch watch = client.watch("a")) {
                watch.next();
                client.close();
                node.connections.getLast().getOutputStream().write(event.replace("2.0", "3.0").getBytes(StandardCharsets.UTF_8));
                assertEquals("3.0", watch.next().position());
            }
            eventually("its connection is closed", node.connections.getLast()::isClosed);
        }
    }

    @Test
    void a_client_that_is_never_closed_ends_its_idle_connections_and_still_works() throws Exception {
        try (var node = new RawServer((_, _) -> response(200, FREE))) {
            var client = node.client().build();
            client.cluster.transport.idle.maxIdleTime = 100;
            for (int round = 1; round <= 2; round++) {
                assertEquals(200, send(client).status());
                assertEquals(round, node.connections.size());
                eventually("its connection is closed", node.connections.getLast()::isClosed);
            }
        }
    }
}
