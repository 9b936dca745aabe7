package palisade.client;

import java.io.IOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse.BodyHandlers;
import java.time.Duration;
import java.util.Map;
import java.util.concurrent.Callable;
import palisade.client.testing.TestNode;

/** Looks at a {@link TestNode} without the client under test, and waits for conditions. */
final class TestCluster implements AutoCloseable {
    /** A timeout in milliseconds that is so long that only a failing test reaches it. */
    static final long TEST_TIMEOUT = 60_000;
    /** With this TTL, a client learns of a forced release within 4 s, and a busy machine loses no lock. */
    static final Duration SHORT_TTL = Duration.ofSeconds(12);
    private static final HttpClient HTTP = HttpClient.newHttpClient();

    private final TestNode node;
    final String url;

    TestCluster() throws Exception {
        node = TestNode.start();
        url = node.endpoint();
    }

    Map<String, Object> view(String lock) throws Exception {
        return get(url + "/v1/locks?name=" + lock);
    }

    int holders(String lock) throws Exception {
        return Json.objects(view(lock).get("holders")).size();
    }

    int waiters(String lock) throws Exception {
        return Json.objects(view(lock).get("queue")).size();
    }

    /** Ends the lease that holds a lock, as an administrator would. */
    void revoke(String lock) throws Exception {
        String lease = Json.text(Json.objects(view(lock).get("holders")).get(0), "lease_id");
        post(url + "/v1/leases/revoke", Map.of("lease_id", lease, "now", true));
    }

    /** Returns the status of the response. */
    static int post(String url, Map<String, Object> body) throws Exception {
        HttpRequest request = HttpRequest.newBuilder(URI.create(url)).header("content-type", "application/json")
                .POST(HttpRequest.BodyPublishers.ofString(Json.write(body))).build();
        return HTTP.send(request, BodyHandlers.discarding()).statusCode();
    }

    static Map<String, Object> get(String url) throws Exception {
        HttpRequest request = HttpRequest.newBuilder(URI.create(url)).timeout(Duration.ofMillis(TEST_TIMEOUT)).build();
        return Json.readObject(HTTP.send(request, BodyHandlers.ofString()).body());
    }

    /** Waits until {@code condition} returns true. After a network error, it is called again. */
    static void eventually(String description, Callable<Boolean> condition) throws Exception {
        for (long until = BootClock.now() + TEST_TIMEOUT; BootClock.now() < until; Thread.sleep(20)) {
            try {
                if (condition.call()) {
                    return;
                }
            } catch (IOException notYet) {
                // Try again.
            }
        }
        throw new AssertionError("never came true: " + description);
    }

    @Override
    public void close() {
        node.close();
    }
}
