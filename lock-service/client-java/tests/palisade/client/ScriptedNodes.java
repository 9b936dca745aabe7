package palisade.client;

import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.io.OutputStream;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;

/** Nodes that follow a script, and remember what they were asked. */
final class ScriptedNodes implements AutoCloseable {
    static final Map<String, Object> LEASE = Map.of("ttl_ms", 15_000, "renew_after_ms", 5_000, "position", "1.0");
    static final Map<String, Object> GRANT = Map.of("ttl_ms", 15_000, "renew_after_ms", 5_000, "position", "1.0",
            "granted", true, "locks", List.of(Map.of("lock", "a", "token", 7)));

    /** {@code port} is the client's port, which identifies the connection. */
    record Request(int node, String path, Map<String, Object> body, String authorization, String traceparent, int port) {}

    /** The node waits {@code delay} milliseconds before each byte of the body. */
    record Answer(int status, String body, long delay) {
        static Answer of(int status, Map<String, Object> body) {
            return new Answer(status, Json.write(body), 0);
        }

        static Answer problem(int status, String code, boolean retryable) {
            return of(status, Map.of("code", code, "retryable", retryable, "outcome", "not_applied", "detail", "scripted"));
        }
    }

    /** Returns the answer to a request. Null closes the connection without an answer. */
    interface Script {
        Answer answer(Request request) throws Exception;
    }

    final List<Request> requests = new CopyOnWriteArrayList<>();
    final List<String> urls = new ArrayList<>();
    private final List<HttpServer> servers = new ArrayList<>();
    private final ExecutorService threads = Executors.newCachedThreadPool();

    ScriptedNodes(int count, Script script) throws IOException {
        for (int node = 0; node < count; node++) {
            int number = node;
            HttpServer server = HttpServer.create(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0), 0);
            server.createContext("/", exchange -> serve(number, exchange, script));
            server.setExecutor(threads);
            server.start();
            servers.add(server);
            urls.add("http://127.0.0.1:" + server.getAddress().getPort());
        }
    }

    private void serve(int node, HttpExchange exchange, Script script) throws IOException {
        try (exchange) {
            String body = new String(exchange.getRequestBody().readAllBytes(), StandardCharsets.UTF_8);
            Request request = new Request(node, exchange.getRequestURI().getPath(), Json.readObject(body),
                    exchange.getRequestHeaders().getFirst("authorization"), exchange.getRequestHeaders().getFirst("traceparent"),
                    exchange.getRemoteAddress().getPort());
            requests.add(request);
            Answer answer = script.answer(request);
            if (answer == null) {
                return;
            }
            byte[] bytes = answer.body.getBytes(StandardCharsets.UTF_8);
            exchange.sendResponseHeaders(answer.status, bytes.length);
            OutputStream out = exchange.getResponseBody();
            if (answer.delay == 0) {
                out.write(bytes);
                return;
            }
            for (byte some : bytes) {
                Thread.sleep(answer.delay);
                out.write(some);
                out.flush();
            }
        } catch (IOException error) {
            throw error; // The client has hung up.
        } catch (Exception error) {
            throw new IOException(error);
        }
    }

    /** Prepares a client of these nodes. Its timeout is long, so that tests also pass on a busy machine. */
    PalisadeClient.Builder client() {
        return PalisadeClient.builder(urls.toArray(String[]::new)).timeout(Duration.ofMillis(TestCluster.TEST_TIMEOUT));
    }

    List<String> paths() {
        return requests.stream().map(Request::path).toList();
    }

    List<Request> at(String path) {
        return requests.stream().filter(request -> request.path.equals(path)).toList();
    }

    @Override
    public void close() {
        servers.forEach(server -> server.stop(0));
        threads.shutdownNow();
    }
}
