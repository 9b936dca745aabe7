package palisade.client;

import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.nio.charset.StandardCharsets;
import java.security.MessageDigest;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.atomic.AtomicLong;

/** Nodes that follow a script, and remember what they were asked. */
final class ScriptedNodes implements AutoCloseable {
    static final Map<String, Object> LEASE = Map.of("ttl_ms", 15_000, "renew_after_ms", 5_000);
    static final Map<String, Object> GRANT = Map.of("ttl_ms", 15_000, "renew_after_ms", 5_000, "granted", true);
    static final Answer STILL_WAITING = Answer.of(409, Map.of("granted", false));
    private static final AtomicLong POSITIONS = new AtomicLong();

    record Request(int node, String path, Map<String, Object> body, String traceparent) {}

    record Answer(int status, String body) {
        static Answer of(int status, Map<String, Object> body) {
            return new Answer(status, Json.write(body));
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
                    exchange.getRequestHeaders().getFirst("traceparent"));
            requests.add(request);
            Answer answer = script.answer(request);
            if (answer == null) {
                return;
            }
            byte[] bytes = complete(request, answer.body).getBytes(StandardCharsets.UTF_8);
            exchange.sendResponseHeaders(answer.status, bytes.length);
            exchange.getResponseBody().write(bytes);
        } catch (IOException error) {
            throw error; // The client has hung up.
        } catch (Exception error) {
            throw new IOException(error);
        }
    }

    /** Adds to an answer with a TTL the fields that a node derives from the request, unless the script has set them. */
    private static String complete(Request request, String text) throws Exception {
        Map<String, Object> answer = Json.readObject(text);
        String lease = Json.text(request.body, "lease");
        if (lease == null || !answer.containsKey("ttl_ms")) {
            return text;
        }
        byte[] hash = MessageDigest.getInstance("SHA-256").digest(HexFormat.of().parseHex(lease));
        Map<String, Object> fields = new HashMap<>(Map.of("lease_id", HexFormat.of().formatHex(hash, 0, 16),
                "remaining_ms", answer.get("ttl_ms"), "position", POSITIONS.incrementAndGet() + ".0"));
        switch (request.path) {
            case "/v1/acquire" -> fields.putAll(Map.of("lease", lease, "request_id", request.body.get("request_id"), "locks",
                    Json.objects(request.body.get("locks")).stream().map(lock -> Map.of("lock", lock.get("name"), "token", 7)).toList()));
            case "/v1/start" -> fields.putAll(Map.of("lease", lease, "request_id", request.body.get("request_id"), "attempt", 1,
                    "locks", List.of(Map.of("lock", "a", "token", 7))));
            case "/v1/finish" -> fields.putAll(Map.of("token", 7, "result", request.body.get("result")));
            case "/v1/renew" -> fields.put("holds", List.of(Map.of("lock", "a", "token", 7)));
            case "/v1/cancel" -> fields.put("result", "cancelled");
            case "/v1/leases/revoke" -> fields.put("was_live", true);
            default -> fields.put("lease", lease);
        }
        fields.putAll(answer);
        return Json.write(fields);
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
