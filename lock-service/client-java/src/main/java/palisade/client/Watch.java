package palisade.client;

import java.io.IOException;
import java.util.HashMap;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.Future;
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
    /** Whether the first read from the connection has not ended yet. */
    private boolean isNew;
    private volatile EventStream connection;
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
                message.clear();
                if (Thread.interrupted()) {
                    disconnect();
                    throw new InterruptedException();
                }
            } catch (InterruptedException error) {
                disconnect();
                throw error;
            }
            Map<String, Object> data = Exchange.readBody(message.getOrDefault("data", ""));
            boolean isProblem = data.containsKey("code");
            recordRoute(!data.isEmpty());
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
        String path = "/v1/events?" + query + (after == null ? "" : "&after=" + PalisadeClient.encoded(after));
        Map<String, String> headers = token == null ? Map.of() : Map.of("authorization", "Bearer " + token);
        connection = cluster.transport.open(node, path, headers);
        isNew = true;
    }

    /** After the first read from a new connection, records whether its route has led to the node. */
    private void recordRoute(boolean isFromNode) {
        EventStream current = connection;
        if (isNew && current != null) {
            if (!isFromNode) {
                current.source.distrustAddress();
                cluster.transport.routes.checkProxy(node);
            }
            cluster.leader.noteCall(node, current.source.leader(), false);
        }
        isNew = false;
    }

    private void read(Map<String, String> message) throws IOException, InterruptedException {
        EventStream current = connection;
        if (isClosed || current == null) {
            return;
        }
        // The first heartbeat comes at once. On a busy machine it takes longer, so each failure adds time.
        Future<?> deadline = cluster.threads.after(isNew ? (2 + failures) * Call.ATTEMPT_TIMEOUT : MAX_SILENCE_MS, current::close);
        try {
            readEvent(current, message);
        } finally {
            deadline.cancel(false);
        }
    }

    /** Reads a server-sent event, or an error reply, which is one line of JSON. */
    private static void readEvent(EventStream stream, Map<String, String> message) throws IOException, InterruptedException {
        for (String line = stream.readLine(); line != null; line = stream.readLine()) {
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
        EventStream current = connection;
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
