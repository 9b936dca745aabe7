package palisade.client;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotSame;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static palisade.client.RawServer.FREE;
import static palisade.client.RawServer.response;
import static palisade.client.TestCluster.TEST_TIMEOUT;
import static palisade.client.TestCluster.eventually;

import java.net.Socket;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse.BodyHandlers;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.Map;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.FutureTask;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.atomic.AtomicReference;
import javax.net.ssl.SSLContext;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** Tests when the client closes its HTTP clients, and that no request suffers from it. */
@Timeout(300)
class ClosingTest {
    private static final Duration PATIENCE = Duration.ofMillis(TEST_TIMEOUT);

    private static OwnClient ownClient(AtomicLong maxIdleTime) throws Exception {
        SSLContext tls = SSLContext.getDefault();
        return new OwnClient(() -> tls, new Threads().http, new OwnClient.Key(null, null), maxIdleTime::get);
    }

    /** The caller keeps the result, so the garbage collector cannot be what ends it. */
    private static HttpClient current(OwnClient own) throws Exception {
        try (var loan = own.borrow()) {
            return loan.client();
        }
    }

    private static Exchange.Reply send(PalisadeClient client) throws Exception {
        var request = new Transport.Request("/", Map.of(), "{}", false, _ -> true);
        return client.cluster.transport.send(client.cluster.nodes.getFirst(), request, TEST_TIMEOUT);
    }

    /** The JDK itself closes a connection after 30 s, which would look the same. So this uses the HTTP client. */
    private static HttpClient httpClientOf(PalisadeClient client) throws Exception {
        var route = client.cluster.transport.routes.to(client.cluster.nodes.getFirst(), TEST_TIMEOUT).getFirst();
        try (var loan = client.cluster.transport.borrow(route)) {
            return loan.client();
        }
    }

    @Test
    void close_ends_only_the_http_client_of_this_client() throws Exception {
        try (var node = new RawServer((_, _) -> response(200, FREE)); var other = node.client().build()) {
            var client = node.client().build();
            client.cluster.transport.maxIdleTime = Long.MAX_VALUE;
            client.holders("a");
            HttpClient http = httpClientOf(client);
            assertNotSame(http, httpClientOf(other));
            client.close();
            assertTrue(http.awaitTermination(PATIENCE));
            eventually("its connection is closed", node.connections.getFirst()::isClosed);
            assertEquals(200, send(other).status());
        }
    }

    @Test
    void close_neither_waits_for_a_request_in_flight_nor_aborts_it() throws Exception {
        var isClosed = new CountDownLatch(1);
        try (var node = new RawServer((_, _) -> isClosed.await(TEST_TIMEOUT, MILLISECONDS) ? response(200, FREE) : "")) {
            var client = node.client().build();
            var sending = new FutureTask<>(() -> send(client));
            new Thread(sending).start();
            eventually("the request has arrived", () -> !node.heads.isEmpty());
            HttpClient http = httpClientOf(client);
            client.close();
            isClosed.countDown();
            assertEquals(200, sending.get().status());
            assertTrue(http.awaitTermination(PATIENCE));
        }
    }

    @Test
    void a_release_after_close_frees_the_lock() throws Exception {
        try (var cluster = new TestCluster()) {
            var client = PalisadeClient.builder(cluster.url).timeout(PATIENCE).build();
            HeldLock lock = client.lock("a").ttl(Duration.ofMinutes(10)).acquire();
            HttpClient http = httpClientOf(client);
            client.close();
            assertTrue(http.awaitTermination(PATIENCE));
            assertThrows(LockLostException.class, lock::close);
            eventually("the lock is free", () -> {
                lock.lease.free(); // A closed client makes one attempt, which can time out on a busy machine.
                return cluster.holders("a") == 0;
            });
            assertTrue(httpClientOf(client).awaitTermination(PATIENCE));
        }
    }

    @Test
    void a_watch_keeps_the_http_client_of_a_closed_client_until_it_is_closed_too() throws Exception {
        String event = "data: {\"type\":\"granted\",\"lock\":\"a\",\"position\":\"2.0\"}\n\n";
        var stream = new AtomicReference<Socket>();
        try (var node = new RawServer((head, connection) -> {
            if (!head.contains("/v1/events")) {
                return response(200, FREE);
            }
            stream.set(connection);
            return "HTTP/1.1 200 OK\r\ncontent-length: 9999\r\n\r\n" + event;
        })) {
            var client = node.client().build();
            HttpClient http;
            try (Watch watch = client.watch("a")) {
                watch.next();
                http = httpClientOf(client);
                client.close();
                stream.get().getOutputStream().write(event.replace("2.0", "3.0").getBytes(StandardCharsets.UTF_8));
                assertEquals("3.0", watch.next().position());
            }
            assertTrue(http.awaitTermination(PATIENCE));
        }
    }

    @Test
    void a_client_that_is_never_closed_ends_its_idle_http_client_and_still_works() throws Exception {
        try (var node = new RawServer((_, _) -> response(200, FREE))) {
            var client = node.client().build();
            HttpClient http = httpClientOf(client);
            client.cluster.transport.maxIdleTime = 100;
            assertTrue(http.awaitTermination(PATIENCE));
            assertEquals(200, send(client).status());
        }
    }

    @Test
    void an_http_client_is_kept_while_it_is_borrowed_or_was_used_recently() throws Exception {
        var maxIdleTime = new AtomicLong(Long.MAX_VALUE);
        OwnClient own = ownClient(maxIdleTime);
        HttpClient http = current(own);
        own.closeIfIdle();
        try (var loan = own.borrow()) {
            assertSame(http, loan.client());
            maxIdleTime.set(0);
            own.closeIfIdle();
            assertSame(http, current(own));
        }
        assertNotSame(http, current(own));
    }

    @Test
    void a_replaced_http_client_ends_after_its_last_request() throws Exception {
        var maxIdleTime = new AtomicLong(Long.MAX_VALUE);
        OwnClient own = ownClient(maxIdleTime);
        HttpClient old;
        try (var node = new RawServer((_, _) -> response(200, FREE)); var loan = own.borrow()) {
            old = loan.client();
            eventually("it is replaced", () -> {
                own.recordFailure(old, "http://down");
                return current(own) != old;
            });
            // This request has borrowed the HTTP client before the replacement, and begins only now.
            var request = HttpRequest.newBuilder(URI.create(node.url)).build();
            assertEquals(FREE, old.send(request, BodyHandlers.ofString()).body());
        }
        assertTrue(old.awaitTermination(PATIENCE));
        maxIdleTime.set(0);
    }
}
