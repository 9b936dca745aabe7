package palisade.client;

import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.util.HashMap;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ThreadLocalRandom;

/**
 * A stream of the events of locks. Each event comes once, in order, and the stream continues through outages. Read it
 * from only one thread, and close it with try-with-resources.
 */
public final class Watch implements AutoCloseable {
    /**
     * Milliseconds without any data after which the connection counts as lost. Nodes send a heartbeat at once, and then
     * every 10 s.
     */
    private static final long MAX_SILENCE_MS = 15_000;
    private static final long MAX_PAUSE = 5_000;

    private final Cluster cluster;
    private final String query;
    private Credentials.Rejections rejections = new Credentials.Rejections();
    private String after;
    private Node node;
    private volatile Connection connection;
    private volatile boolean isClosed;
    private int failures;

    Watch(Cluster cluster, String query) {
        this.cluster = cluster;
        this.query = query;
    }

    /**
     * Starts the stream after the event with this position. By default, it starts at the first call of {@link #next}.
     */
    public Watch after(String position) {
        after = position;
        return this;
    }

    /**
     * Waits for the next event.
     *
     * @throws RefusedException for example with {@code position_gone}, if the cluster no longer keeps the next event
     */
    public Event next() throws InterruptedException {
        while (true) {
            Map<String, String> message = new HashMap<>();
            String token = cluster.credentials.token();
            try {
                if (connection == null) {
                    Thread.sleep(failures == 0 ? 0 : ThreadLocalRandom.current().nextLong(Math.min(50L << failures, MAX_PAUSE)));
                    open(token);
                }
                read(message);
            } catch (IOException error) {
                if (Thread.interrupted()) {
                    disconnect();
                    throw new InterruptedException();
                }
            }
            Map<String, Object> data = Json.readObject(message.getOrDefault("data", ""));
            boolean isProblem = data.containsKey("code");
            if (data.isEmpty() || isProblem) {
                disconnect();
                if (isClosed || cluster.isClosed) {
                    throw new IllegalStateException("the watch or its client was closed");
                }
                if (isProblem && !Boolean.TRUE.equals(data.get("retryable"))
                        && !("unauthenticated".equals(data.get("code")) && rejections.shouldRetry(token, cluster))) {
                    throw Call.refused(data, false);
                }
                node.recordFailure();
                failures = Math.min(failures + 1, 10);
                continue;
            }
            failures = 0;
            rejections = new Credentials.Rejections();
            cluster.hasAnswered = true;
            after = message.getOrDefault("id", after);
            if (!"heartbeat".equals(message.get("event"))) {
                return Event.of(data);
            }
        }
    }

    private void open(String token) throws IOException, InterruptedException {
        node = cluster.chooseNode(Set.of());
        String request = "GET /v1/events?" + query + (after == null ? "" : "&after=" + PalisadeClient.encoded(after))
                + " HTTP/1.1\r\nhost: " + node.host + ":" + node.port + "\r\nuser-agent: palisade-java"
                + (token == null ? "" : "\r\nauthorization: Bearer " + token) + "\r\n\r\n";
        Connection opened = node.connect(cluster, Call.ATTEMPT_TIMEOUT);
        connection = opened;
        opened.send(request.getBytes(StandardCharsets.UTF_8), 2 * Call.ATTEMPT_TIMEOUT);
    }

    /** Reads a server-sent event, or an error reply, which is one line of JSON. */
    private void read(Map<String, String> message) throws IOException {
        Connection current = connection;
        if (isClosed || current == null) {
            return;
        }
        for (String line = current.readBodyLine(MAX_SILENCE_MS); line != null; line = current.readBodyLine(MAX_SILENCE_MS)) {
            int colon = line.indexOf(':');
            if (line.startsWith("{")) {
                message.put("data", line);
                return;
            }
            if (line.isEmpty() && message.containsKey("data")) {
                return;
            }
            if (colon > 0) {
                message.put(line.substring(0, colon), line.substring(colon + 1).stripLeading());
            }
        }
        message.clear(); // The stream ended in the middle of the event.
    }

    private void disconnect() {
        Connection current = connection;
        if (current != null) {
            current.close();
            connection = null;
        }
    }

    /** Ends the stream. This also ends the wait of another thread in {@link #next}. */
    @Override
    public void close() {
        isClosed = true;
        disconnect();
    }
}
