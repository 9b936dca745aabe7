import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.MILLISECONDS;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeoutException;
import org.json.JSONObject;

/**
 * Implements palisade-jepsen's adapter protocol for a lock library. See "Test a lock library" in the handbook.
 *
 * <p>Set {@code connect}, {@code acquire} and {@code release}. An exception means that the outcome is unknown.
 *
 * @param <C> the library's client
 * @param <L> the library's lock
 */
final class LockAdapter<C, L> {
    /** An acquire. {@code limit} is a semaphore's number of permits, or 0. */
    record Request(String name, long ttlMs, long waitMs, boolean shared, int limit) {}

    interface Connect<C> { C call(String host, int port) throws Exception; }
    interface Acquire<C, L> { L call(C client, Request request) throws Exception; }
    interface Release<L> { void call(L lock) throws Exception; }
    interface Renew<L> { boolean call(L lock, long ttlMs) throws Exception; }
    interface IsHeld<L> { boolean call(L lock) throws Exception; }
    interface Server { List<String> command(String host, int port, String directory) throws Exception; }

    Connect<C> connect;
    Acquire<C, L> acquire;
    Release<L> release;
    Renew<L> renew;
    IsHeld<L> isHeld;
    List<String> features = List.of();
    List<String> faults = List.of("clients", "links", "pause");
    Server server = (host, port, directory) -> List.of("redis-server", "--bind", host, "--port", String.valueOf(port),
            "--dir", directory, "--save", "", "--appendonly", "yes", "--appendfsync", "no");
    /** The real TTL if the library ignores the requested one, as with a session timeout. */
    long fixedTtlMs;

    /** Many Java locks belong to a thread and are reentrant, so each lease has its own thread. */
    private final class Lease {
        final ExecutorService thread = Executors.newSingleThreadExecutor();
        L lock;
        long ttlMs;

        <T> T run(long timeoutMs, Callable<T> call) throws Exception {
            var result = thread.submit(call);
            try {
                return result.get(timeoutMs, MILLISECONDS);
            } catch (ExecutionException error) {
                // An Error, such as a missing class, is not the outcome of a request.
                if (error.getCause() instanceof Error fatal) throw fatal;
                throw (Exception) error.getCause();
            }
        }
    }

    private final Map<String, C> clients = new HashMap<>();
    private final Map<String, Lease> leases = new HashMap<>();

    /** Runs the adapter, and exits even if the library has started threads. */
    void serve(String[] arguments) {
        // What the library prints must not be mistaken for a response.
        PrintStream out = System.out;
        System.setOut(System.err);
        if (connect == null || acquire == null || release == null) exit("set connect, acquire and release");
        try {
            switch (arguments.length == 0 ? "" : arguments[0]) {
                case "info" -> out.println(info());
                case "node" -> printServerCommand(new JSONObject(arguments[1]), out);
                case "client" -> respond(out);
                case "load-classes" -> loadClasses();
                default -> exit("usage: palisade-jepsen run --system ./adapter");
            }
        } catch (Exception | Error error) {
            error.printStackTrace();
            exit(error.toString());
        }
        out.flush();
        System.exit(0);
    }

    private JSONObject info() {
        var offered = new ArrayList<>(features);
        offered.add(0, "lock");
        if (renew != null) offered.add("renew");
        if (isHeld != null) offered.add("check");
        return new JSONObject(Map.of("version", "Adapter.java", "features", offered, "faults", faults, "nodes", 1));
    }

    /** Java cannot exec, so the script `adapter` does. */
    private void printServerCommand(JSONObject node, PrintStream out) throws Exception {
        String listen = node.getString("listen"), data = node.getString("data");
        Files.createDirectories(Path.of(data));
        for (String word : server.command(host(listen), port(listen), data)) {
            out.print(" '" + word.replace("'", "'\\''") + "'");
        }
    }

    /** Loads the library's classes for the archive that `adapter` makes, with an acquire that gets no response. */
    private void loadClasses() throws Exception {
        try (var silent = new ServerSocket(0, 0, InetAddress.getByName("127.0.0.1"))) {
            String node = "127.0.0.1:" + silent.getLocalPort();
            callAcquire("", new JSONObject(Map.of("key", "lock", "node", node, "value", Map.of("ttl_ms", 1000))), 3000);
        }
    }

    private void respond(PrintStream out) throws IOException {
        var requests = new BufferedReader(new InputStreamReader(System.in, UTF_8));
        for (String line; (line = requests.readLine()) != null; ) {
            var request = new JSONObject(line);
            Map<String, ?> response;
            try {
                response = call(request);
            } catch (Exception error) {
                error.printStackTrace();
                response = Map.of("type", "info", "error", error instanceof TimeoutException ? "timeout" : error.toString());
            }
            out.println(new JSONObject(response));
        }
    }

    private Map<String, ?> call(JSONObject request) throws Exception {
        String function = request.getString("f"), id = request.getJSONObject("value").getString("lease");
        // Includes the wait.
        long timeoutMs = request.getLong("timeout_ms");
        if (function.equals("acquire")) return callAcquire(id, request, timeoutMs);
        Lease lease = leases.get(id);
        if (lease == null) return fail("already_released");
        if (function.equals("renew") && renew != null) {
            return lease.run(timeoutMs, () -> renew.call(lease.lock, lease.ttlMs)) ? granted(lease) : fail("not_renewed");
        }
        if (function.equals("check") && isHeld != null) {
            return lease.run(timeoutMs, () -> isHeld.call(lease.lock)) ? Map.of("type", "ok") : fail("lost");
        }
        if (!function.equals("release")) exit("there is no function for the request `" + function + "`: remove its feature");
        try {
            return lease.run(timeoutMs, () -> {
                release.call(lease.lock);
                return Map.of("type", "ok");
            });
        } finally {
            leases.remove(id).thread.shutdown();
        }
    }

    private Map<String, ?> callAcquire(String id, JSONObject request, long timeoutMs) throws Exception {
        JSONObject value = request.getJSONObject("value");
        var lease = new Lease();
        lease.ttlMs = fixedTtlMs != 0 ? fixedTtlMs : value.getLong("ttl_ms");
        boolean shared = value.optString("mode").equals("shared");
        var wanted = new Request(request.getString("key"), lease.ttlMs, value.optLong("wait_ms"), shared, value.optInt("limit"));
        try {
            L lock = lease.run(timeoutMs, () -> lease.lock = acquire.call(client(request.getString("node")), wanted));
            // Not `lock_held`, which claims that there is a holder: libraries give up for other reasons too.
            if (lock == null) return fail("not_acquired");
            leases.put(id, lease);
            return granted(lease);
        } catch (TimeoutException error) {
            lease.thread.execute(() -> releaseLateLock(lease));
            throw error;
        } finally {
            if (leases.get(id) != lease) lease.thread.shutdown();
        }
    }

    /** The tester does not know of a lock that was granted after the timeout, and the library might renew it forever. */
    private void releaseLateLock(Lease lease) {
        try {
            if (lease.lock != null) release.call(lease.lock);
        } catch (Exception error) {
            error.printStackTrace();
        }
    }

    private synchronized C client(String address) throws Exception {
        if (!clients.containsKey(address)) clients.put(address, connect.call(host(address), port(address)));
        return clients.get(address);
    }

    private Map<String, ?> granted(Lease lease) {
        return Map.of("type", "ok", "value", Map.of("ttl_ms", lease.ttlMs));
    }

    private static Map<String, ?> fail(String reason) {
        return Map.of("type", "fail", "error", reason);
    }

    private static String host(String address) {
        return address.substring(0, address.lastIndexOf(':'));
    }

    private static int port(String address) {
        return Integer.parseInt(address.substring(address.lastIndexOf(':') + 1));
    }

    private static void exit(String reason) {
        System.err.println(reason);
        System.exit(1);
    }
}
