package palisade.client;

import java.io.File;
import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse.BodyHandlers;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.ThreadLocalRandom;
import java.util.stream.Stream;

/** A cluster of real {@code $PALISADED} processes on loopback. They end when the test process ends. */
final class TestCluster implements AutoCloseable {
    static final String PALISADED = System.getenv().getOrDefault("PALISADED", "palisaded");
    /** A timeout in milliseconds that is so long that only a failing test reaches it. */
    static final long TEST_TIMEOUT = 60_000;
    /** With this TTL, a client learns of a forced release within 4 s, and a busy machine loses no lock. */
    static final Duration SHORT_TTL = Duration.ofSeconds(12);
    private static final HttpClient HTTP = HttpClient.newHttpClient();

    final Path folder = Files.createTempDirectory("palisade-java-");
    final List<String> urls = new ArrayList<>();
    final List<Process> nodes = new ArrayList<>();

    TestCluster(int count, String... options) throws Exception {
        this("http", count, options);
    }

    TestCluster(String scheme, int count, String... options) throws Exception {
        List<Integer> ports = freePorts(2 * count);
        List<String> peers = ports.subList(count, 2 * count).stream().map(port -> "127.0.0.1:" + port).toList();
        for (int node = 0; node < count; node++) {
            String http = "127.0.0.1:" + ports.get(node);
            urls.add(scheme + "://" + http);
            String data = folder.resolve("n" + node).toString();
            List<String> command = new ArrayList<>(List.of(PALISADED, "serve", "--stop-with-stdin", "--name", "n" + node,
                    "--data-dir", data, "--listen-http", http, "--listen-peer", peers.get(node)));
            command.addAll(count == 1 ? List.of("--alone") : List.of("--initial-peers", String.join(",", peers)));
            // So long that a busy machine causes no election.
            command.addAll(List.of("--election-timeout-ms", "2000"));
            command.addAll(List.of(options));
            ProcessBuilder builder = new ProcessBuilder(command).redirectErrorStream(true)
                    .redirectOutput(new File(folder.toFile(), "n" + node + ".log"));
            builder.environment().keySet().removeIf(name -> name.startsWith("PALISADE_"));
            nodes.add(builder.start());
        }
    }

    TestCluster ready() throws Exception {
        for (int node = 0; node < nodes.size(); node++) {
            int number = node;
            eventually("node " + node + " is ready", () -> {
                if (!nodes.get(number).isAlive()) {
                    throw new AssertionError(Files.readString(folder.resolve("n" + number + ".log")));
                }
                return get(urls.get(number) + "/readyz").containsKey("position");
            });
        }
        return this;
    }

    void killLeader() throws Exception {
        String name = Json.text(Json.object(get(urls.get(0) + "/v1/cluster").get("leader")), "name");
        nodes.get(Integer.parseInt(name.substring(1))).destroyForcibly().waitFor();
    }

    /** Reads the state of a lock from the first node that still runs. */
    Map<String, Object> view(String lock) throws Exception {
        for (int node = 0; node < nodes.size(); node++) {
            if (nodes.get(node).isAlive()) {
                return get(urls.get(node) + "/v1/locks?name=" + lock);
            }
        }
        throw new AssertionError("no node runs");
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
        post(urls.get(0) + "/v1/leases/revoke", Map.of("lease_id", lease, "now", true));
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

    /**
     * Finds free ports below the range that outgoing connections use, so the ports stay free until the nodes listen.
     */
    static List<Integer> freePorts(int count) {
        List<Integer> found = new ArrayList<>();
        while (found.size() < count) {
            int port = ThreadLocalRandom.current().nextInt(10_000, 32_000);
            try (ServerSocket probe = new ServerSocket(port, 1, InetAddress.getLoopbackAddress())) {
                if (!found.contains(probe.getLocalPort())) {
                    found.add(port);
                }
            } catch (IOException taken) {
                // Try another port.
            }
        }
        return found;
    }

    static void signal(Process process, String name) throws Exception {
        new ProcessBuilder("kill", "-" + name, Long.toString(process.pid())).inheritIO().start().waitFor();
    }

    @Override
    public void close() throws IOException {
        for (Process node : nodes) {
            node.destroyForcibly().onExit().join();
        }
        try (Stream<Path> files = Files.walk(folder)) {
            files.sorted(Comparator.reverseOrder()).map(Path::toFile).forEach(File::delete);
        }
    }
}
