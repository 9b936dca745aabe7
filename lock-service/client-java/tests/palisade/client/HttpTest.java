package palisade.client;

import static java.time.Duration.ofMillis;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static palisade.client.RawServer.FREE;
import static palisade.client.RawServer.response;
import static palisade.client.TestCluster.TEST_TIMEOUT;
import static palisade.client.TestCluster.eventually;

import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.net.Socket;
import java.net.http.HttpClient;
import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.Map;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.zip.GZIPOutputStream;
import org.junit.jupiter.api.Test;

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

    @Test
    void send_closes_the_connection_of_a_foreign_response() throws Exception {
        String foreign = FREE.replace("\"a\"", "\"b\"");
        for (String response : List.of(response(200, foreign), CHUNKED + "\r\n" + chunk(foreign) + chunk(""),
                CHUNKED + "content-encoding: gzip\r\n\r\n" + chunk(gzip(foreign)) + chunk(""))) {
            try (var server = new RawServer((head, connection) -> response);
                    var client = server.client().httpClient(HttpClient.newHttpClient()).build()) {
                for (int request = 0; request < 10; request++) {
                    assertFalse(send(client, "{}", false).isExpected());
                }
                assertEquals(10, server.connections.size(), response);
            }
        }
    }

    @Test
    void send_closes_the_connection_when_it_is_interrupted_or_aborted() throws Exception {
        for (String partial : List.of("", CHUNKED + "\r\n")) {
            for (String end : List.of("interrupt", "interrupt a wait", "abort a wait")) {
                try (var server = new RawServer((head, connection) -> partial); var client = server.client().build()) {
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

    @Test
    void next_reads_a_compressed_stream_and_close_ends_its_connection() throws Exception {
        String event = "data: {\"type\":\"granted\",\"lock\":\"a\",\"position\":\"2.0\"}\n\n";
        var packed = new ByteArrayOutputStream();
        var output = new GZIPOutputStream(packed, true);
        output.write(event.getBytes(StandardCharsets.UTF_8));
        output.flush();
        String stream = CHUNKED + "content-encoding: gzip\r\n\r\n"
                + chunk(packed.toString(StandardCharsets.ISO_8859_1));
        try (var server = new RawServer((head, connection) -> stream)) {
            try (var watch = server.client().build().watch("a")) {
                assertEquals("granted", watch.next().type());
            }
            awaitClosed(server.connections.get(server.connections.size() - 1));
        }
    }

    @Test
    void next_ends_at_an_interrupt_or_a_close() throws Exception {
        String heartbeat = CHUNKED + "\r\n" + chunk("event: heartbeat\ndata: {\"position\":\"1.0\"}\n\n");
        for (Class<? extends Exception> end : List.of(InterruptedException.class, IllegalStateException.class)) {
            try (var server = new RawServer((head, connection) -> heartbeat)) {
                Watch watch = server.client().build().watch("a");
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
