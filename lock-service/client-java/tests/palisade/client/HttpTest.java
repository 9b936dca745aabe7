package palisade.client;

import static java.time.Duration.ofMillis;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTimeoutPreemptively;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static palisade.client.RawServer.FREE;
import static palisade.client.RawServer.response;
import static palisade.client.TestCluster.TEST_TIMEOUT;
import static palisade.client.TestCluster.eventually;

import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.net.SocketException;
import java.net.SocketTimeoutException;
import java.net.http.HttpClient;
import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.Map;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.zip.GZIPOutputStream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;

/** Tests the client with every kind of legal HTTP, and what it does with connections. */
class HttpTest {
    private static final String CHUNKED = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n";

    private static String gzip(String text) throws IOException {
        var packed = new ByteArrayOutputStream();
        try (var output = new GZIPOutputStream(packed)) {
            output.write(text.getBytes(StandardCharsets.UTF_8));
        }
        return packed.toString(StandardCharsets.ISO_8859_1);
    }

    private static String chunk(String text) {
        return Integer.toHexString(text.length()) + "\r\n" + text + "\r\n";
    }

    /** Sends one attempt, without retries. */
    private static Exchange.Reply send(PalisadeClient client, String body, boolean isWait) throws Exception {
        var request = new Transport.Request("/", Map.of(), body, isWait, reply -> "a".equals(reply.get("lock")));
        return client.cluster.transport.send(client.cluster.nodes.get(0), request, TEST_TIMEOUT);
    }

    private static PalisadeClient client(RawServer server, boolean hasOwnClient) {
        return server.client().httpClient(hasOwnClient ? HttpClient.newHttpClient() : null).build();
    }

    private static void awaitClosed(Socket connection) throws Exception {
        eventually("the client has closed the connection", connection::isClosed);
    }

    @Test
    void send_reads_rare_forms_of_headers() throws Exception {
        String legal = "HTTP/1.1 200 \r\nx: folded\r\n line\r\nContent-Length: " + FREE.length() + " \t\r\n\r\n" + FREE;
        try (var server = new RawServer((head, connection) -> legal)) {
            assertEquals(Json.readObject(FREE), send(server.client().build(), "{}", false).body());
        }
    }

    @ParameterizedTest
    @ValueSource(booleans = {false, true})
    void send_closes_the_connection_of_a_foreign_response(boolean hasOwnClient) throws Exception {
        String foreign = FREE.replace("\"a\"", "\"b\"");
        for (String response : List.of(response(200, foreign), CHUNKED + "\r\n" + chunk(foreign) + chunk(""),
                CHUNKED + "content-encoding: gzip\r\n\r\n" + chunk(gzip(foreign)) + chunk(""))) {
            try (var server = new RawServer((head, connection) -> response);
                    var client = client(server, hasOwnClient)) {
                for (int request = 0; request < 10; request++) {
                    assertFalse(send(client, "{}", false).isExpected());
                }
                assertEquals(10, server.connections.size(), response);
            }
        }
    }

    @Test
    void send_does_not_take_a_surplus_response_for_the_next_one() throws Exception {
        try (var server = new RawServer((_, _) -> response(200, FREE) + response(200, FREE.replace("1.0", "0.5")));
                var client = server.client().build()) {
            for (int request = 0; request < 2; request++) {
                assertEquals("1.0", send(client, "{}", false).body().get("position"));
            }
        }
    }

    @Test
    void send_refuses_a_head_without_an_end() throws Exception {
        for (String head : List.of("x: " + "y".repeat(1 << 20), "x: y\r\n".repeat(1 << 16))) {
            try (var server = new RawServer((_, _) -> "HTTP/1.1 200 OK\r\n" + head); var client = server.client().build()) {
                String message = assertThrows(IOException.class, () -> send(client, "{}", false)).getMessage();
                assertTrue(message.matches("Maximum .* exceeded"), message);
            }
        }
    }

    @Test
    @Timeout(120)
    void send_ends_in_time_if_the_server_reads_nothing() throws Exception {
        try (var frozen = new ServerSocket(0, 1, InetAddress.getLoopbackAddress());
                var client = PalisadeClient.of("127.0.0.1:" + frozen.getLocalPort())) {
            var request = new Transport.Request("/", Map.of(), " ".repeat(32 << 20), false, _ -> true);
            var error = assertThrows(IOException.class, () -> client.cluster.transport.send(client.cluster.nodes.getFirst(), request, 500));
            assertEquals("no response in time", error.getMessage());
        }
    }

    @ParameterizedTest
    @CsvSource({"false, interrupt", "true, interrupt", "false, abort", "true, abort"})
    void send_resets_the_connection_in_any_kind_of_thread(boolean isVirtual, String end) throws Exception {
        try (var listener = new ServerSocket(0, 1, InetAddress.getLoopbackAddress());
                var client = PalisadeClient.of("127.0.0.1:" + listener.getLocalPort())) {
            Class<? extends Exception> expected = end.equals("abort") ? SocketTimeoutException.class : InterruptedException.class;
            var sending = new FutureTask<>(() -> {
                assertThrows(expected, () -> send(client, "{}", true));
                return Thread.currentThread().isInterrupted();
            });
            Thread sender = (isVirtual ? Thread.ofVirtual() : Thread.ofPlatform()).start(sending);
            try (Socket connection = listener.accept()) {
                connection.setSoTimeout((int) TEST_TIMEOUT);
                assertEquals('P', connection.getInputStream().read());
                (end.equals("abort") ? (Runnable) client.cluster.nodes.getFirst()::closeWaits : (Runnable) sender::interrupt).run();
                assertFalse(sending.get(TEST_TIMEOUT, TimeUnit.MILLISECONDS));
                assertThrows(SocketException.class, connection.getInputStream()::readAllBytes);
            }
        }
    }

    @ParameterizedTest
    @ValueSource(booleans = {false, true})
    void send_closes_the_connection_when_it_is_interrupted_or_aborted(boolean hasOwnClient) throws Exception {
        for (String partial : List.of("", CHUNKED + "\r\n")) {
            for (String end : List.of("interrupt", "interrupt a wait", "abort a wait")) {
                try (var server = new RawServer((head, connection) -> partial); var client = client(server, hasOwnClient)) {
                    var sending = new FutureTask<>(() -> send(client, "{}", end.endsWith("wait")));
                    new Thread(sending).start();
                    eventually("the request has arrived", () -> !server.heads.isEmpty());
                    if (end.startsWith("abort")) {
                        client.cluster.nodes.get(0).closeWaits();
                    } else {
                        sending.cancel(true);
                    }
                    awaitClosed(server.connections.get(0));
                }
            }
        }
    }

    @Test
    void acquire_says_not_applied_only_if_nothing_was_sent() throws Exception {
        var refused = PalisadeClient.builder("127.0.0.1:1").timeout(ofMillis(300)).build();
        assertFalse(assertThrows(UnavailableException.class, () -> refused.lock("a").acquire()).maybeApplied());
        // The server takes the request and stops. So the last error is a refused connection.
        try (var server = new RawServer((head, connection) -> "")) {
            var sending = new FutureTask<>(() ->
                    assertThrows(IOException.class, () -> send(server.client().build(), "{}", false)));
            new Thread(sending).start();
            eventually("the request has arrived", () -> !server.heads.isEmpty());
            server.stop();
            assertFalse(sending.get() instanceof Exchange.NotConnected);
        }
    }

    @ParameterizedTest
    @ValueSource(booleans = {false, true})
    void next_reads_a_compressed_stream_and_close_ends_its_connection(boolean hasOwnClient) throws Exception {
        String event = "data: {\"type\":\"granted\",\"lock\":\"a\",\"position\":\"2.0\"}\n\n";
        var packed = new ByteArrayOutputStream();
        var output = new GZIPOutputStream(packed, true);
        output.write(event.getBytes(StandardCharsets.UTF_8));
        output.flush();
        String stream = CHUNKED + "content-encoding: gzip\r\n\r\n"
                + chunk(packed.toString(StandardCharsets.ISO_8859_1));
        try (var server = new RawServer((head, connection) -> stream)) {
            try (var watch = client(server, hasOwnClient).watch("a")) {
                assertEquals("granted", watch.next().type());
            }
            awaitClosed(server.connections.get(server.connections.size() - 1));
        }
    }

    @ParameterizedTest
    @ValueSource(booleans = {false, true})
    void next_leaves_a_connection_that_stays_silent(boolean hasOwnClient) throws Exception {
        var isFirst = new AtomicBoolean(true);
        String event = "data: {\"type\":\"granted\",\"lock\":\"a\",\"position\":\"2.0\"}\n\n";
        try (var server = new RawServer((_, _) -> CHUNKED + "\r\n" + (isFirst.getAndSet(false) ? "" : chunk(event)));
                var watch = client(server, hasOwnClient).watch("a")) {
            assertEquals("granted", assertTimeoutPreemptively(ofMillis(TEST_TIMEOUT), watch::next).type());
        }
    }

    @ParameterizedTest
    @ValueSource(booleans = {false, true})
    void next_ends_at_an_interrupt_or_a_close(boolean hasOwnClient) throws Exception {
        String heartbeat = CHUNKED + "\r\n" + chunk("event: heartbeat\ndata: {\"position\":\"1.0\"}\n\n");
        for (Class<? extends Exception> end : List.of(InterruptedException.class, IllegalStateException.class)) {
            try (var server = new RawServer((head, connection) -> heartbeat)) {
                Watch watch = client(server, hasOwnClient).watch("a");
                var reading = new FutureTask<>(() -> assertThrows(end, watch::next));
                Thread reader = new Thread(reading);
                reader.start();
                eventually("the request has arrived", () -> !server.heads.isEmpty());
                (end == InterruptedException.class ? (Runnable) reader::interrupt : (Runnable) watch::close).run();
                reading.get(TEST_TIMEOUT, TimeUnit.MILLISECONDS);
                awaitClosed(server.connections.get(0));
            }
        }
    }
}
