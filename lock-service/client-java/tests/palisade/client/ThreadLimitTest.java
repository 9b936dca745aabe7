package palisade.client;

import static java.lang.foreign.ValueLayout.ADDRESS;
import static java.lang.foreign.ValueLayout.JAVA_INT;
import static java.lang.foreign.ValueLayout.JAVA_LONG;
import static java.time.Duration.ofMillis;
import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static palisade.client.TestCluster.TEST_TIMEOUT;
import static palisade.client.TestCluster.eventually;

import java.io.UncheckedIOException;
import java.lang.foreign.Arena;
import java.lang.foreign.FunctionDescriptor;
import java.lang.foreign.Linker;
import java.lang.foreign.MemorySegment;
import java.lang.invoke.MethodHandle;
import java.net.Socket;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.cert.X509Certificate;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.condition.EnabledOnOs;
import org.junit.jupiter.api.condition.OS;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import palisade.client.ScriptedNodes.Answer;

/** Tests programs that the kernel allows no further thread. */
@EnabledOnOs(OS.LINUX)
class ThreadLimitTest {
    private static final Answer GRANT = Answer.of(200, Map.of("ttl_ms", 15_000, "renew_after_ms", 750, "granted", true));

    @TempDir
    Path folder;

    static final class Program {
        private static final int RLIMIT_NPROC = 6;
        private static final CompletableFuture<Void> NEVER = new CompletableFuture<>();

        public static void main(String[] arguments) throws Throwable {
            var client = PalisadeClient.builder(arguments[1]).timeout(ofMillis(TEST_TIMEOUT)).build();
            Class.forName(TestCluster.class.getName()); // It starts a thread.
            switch (arguments[0]) {
                case "renews" -> renews(client);
                case "loses" -> loses(client, 3);
                case "loses many" -> loses(client, 20);
                case "loses again" -> losesAgain(client);
                case "reloads" -> reloads(client, Path.of(arguments[2]));
                default -> acquires(client);
            }
        }

        private static void renews(PalisadeClient client) throws Throwable {
            try (var lock = client.lock("a").acquire()) {
                exhaustThreads(client);
                for (int renewals = 0; renewals < 3; renewals++) {
                    long deadline = BootClock.now() + lock.check().toMillis();
                    eventually("it is renewed", () -> BootClock.now() + lock.check().toMillis() > deadline + 500);
                }
            }
        }

        private static void reloads(PalisadeClient client, Path folder) throws Throwable {
            Path file = folder.resolve("new.crt");
            X509Certificate[] chain = {(X509Certificate) Trust.read("ca", file, null).getFirst()};
            var trust = new ReloadingTrust(file, Trust.read("ca", folder.resolve("old.crt"), null), null, client.cluster.threads);
            try (var _ = client.lock("a").acquire()) {
                exhaustThreads(client);
                eventually("the new CA is trusted", () -> {
                    try {
                        trust.checkServerTrusted(chain, "UNKNOWN", (Socket) null);
                        return true;
                    } catch (UncheckedIOException slow) {
                        return false;
                    }
                });
            }
        }

        private static void loses(PalisadeClient client, int count) throws Throwable {
            var told = new AtomicInteger();
            List<HeldLock> locks = new ArrayList<>();
            for (int number = 0; number < count; number++) {
                locks.add(client.lock("a").onLost(_ -> {
                    told.incrementAndGet();
                    NEVER.join();
                }).acquire());
            }
            long limit = exhaustThreads(client);
            locks.forEach(lock -> lock.lease.confirm(BootClock.now() - 15_000, 15_000, 5_000)); // As after a long pause.
            eventually("the listeners run", () -> told.get() == Math.min(count, 16));
            locks.forEach(lock -> assertThrows(LockLostException.class, lock::close));
            setLimit(limit);
            eventually("the other listeners run", () -> told.get() == count);
        }

        private static void losesAgain(PalisadeClient client) throws Throwable {
            var told = new AtomicInteger();
            LockRequest request = client.lock("a").onLost(_ -> {
                told.incrementAndGet();
                NEVER.join();
            });
            for (int losses = 1; losses <= 2; losses++) {
                HeldLock lock = request.acquire();
                long limit = exhaustThreads(client);
                lock.lease.lose("for a test");
                int expected = losses;
                eventually("the listener runs", () -> told.get() == expected);
                setLimit(limit);
            }
        }

        private static void acquires(PalisadeClient client) throws Throwable {
            long limit = exhaustThreads(client);
            String message = assertThrows(UnavailableException.class, () -> client.lock("refused").acquire()).getMessage();
            assertTrue(message.contains("cannot start the threads"), message);
            setLimit(limit);
            client.lock("a").acquire().close();
        }

        /** Also occupies the threads that the client happens to have idle. Returns the previous limit. */
        private static long exhaustThreads(PalisadeClient client) throws Throwable {
            long limit = setLimit(1);
            try {
                for (int started = 0; started < 200; started++) {
                    client.cluster.background.execute(NEVER::join);
                }
            } catch (OutOfMemoryError noThread) {
                return limit;
            }
            throw new AssertionError("the limit has no effect");
        }

        private static long setLimit(long threads) throws Throwable {
            MemorySegment limits = Arena.ofAuto().allocate(JAVA_LONG, 2);
            assertEquals(0, (int) function("getrlimit").invokeExact(RLIMIT_NPROC, limits));
            long previous = limits.get(JAVA_LONG, 0);
            limits.set(JAVA_LONG, 0, threads);
            assertEquals(0, (int) function("setrlimit").invokeExact(RLIMIT_NPROC, limits));
            return previous;
        }

        @SuppressWarnings("restricted")
        private static MethodHandle function(String name) {
            Linker linker = Linker.nativeLinker();
            return linker.downcallHandle(linker.defaultLookup().findOrThrow(name), FunctionDescriptor.of(JAVA_INT, JAVA_INT, ADDRESS));
        }
    }

    private void run(String scenario, String endpoints) throws Exception {
        List<String> command = new ArrayList<>();
        if (Files.getAttribute(folder, "unix:uid").equals(0)) { // The limit does not apply to root.
            command.addAll(List.of("setpriv", "--reuid=65534", "--inh-caps=+dac_override", "--ambient-caps=+dac_override"));
        }
        Path hosts = Files.writeString(folder.resolve("hosts"), "127.0.0.1 a.test\n");
        command.addAll(List.of(Path.of(System.getProperty("java.home"), "bin", "java").toString(), "-XX:TieredStopAtLevel=1",
                "-XX:-UsePerfData", "-Xlog:disable", "--enable-native-access=ALL-UNNAMED", "-Djdk.net.hosts.file=" + hosts,
                "-cp", System.getProperty("java.class.path"), Program.class.getName(), scenario, endpoints, folder.toString()));
        Path log = folder.resolve("log");
        Process process = new ProcessBuilder(command).redirectErrorStream(true).redirectOutput(log.toFile()).start();
        try {
            assertTrue(process.waitFor(2 * TEST_TIMEOUT, MILLISECONDS));
            assertEquals(0, process.exitValue(), Files.readString(log));
        } finally {
            process.destroyForcibly();
        }
    }

    @ParameterizedTest
    @ValueSource(strings = {"hangs", "disconnects"})
    void a_lock_is_renewed_and_released_at_another_node(String failure) throws Exception {
        var failing = new AtomicInteger(-1);
        try (var nodes = new ScriptedNodes(2, request -> {
            if (request.path().equals("/v1/renew")) {
                failing.compareAndSet(-1, request.node());
            }
            if (request.node() != failing.get()) {
                return GRANT;
            }
            Thread.sleep(failure.equals("hangs") ? TEST_TIMEOUT : 0);
            return null;
        })) {
            run("renews", String.join(",", nodes.urls).replace("127.0.0.1", "a.test"));
            assertTrue(nodes.at("/v1/leases/revoke").stream().anyMatch(request -> request.node() != failing.get()));
        }
    }

    @ParameterizedTest
    @ValueSource(strings = {"loses", "loses many", "loses again"})
    void each_loss_is_reported_although_the_listeners_block(String scenario) throws Exception {
        try (var nodes = new ScriptedNodes(1, _ -> GRANT)) {
            run(scenario, nodes.urls.getFirst());
        }
    }

    @Test
    void the_ca_file_is_read_again() throws Exception {
        for (String name : List.of("old", "new")) {
            TlsTest.openssl(folder, "req -x509 -newkey ed25519 -nodes -keyout key -subj /CN=" + name + " -out " + name + ".crt");
        }
        try (var nodes = new ScriptedNodes(1, _ -> GRANT)) {
            run("reloads", nodes.urls.getFirst());
        }
    }

    @Test
    void acquire_fails_without_a_request_and_works_again_later() throws Exception {
        try (var nodes = new ScriptedNodes(1, _ -> GRANT)) {
            run("acquires", nodes.urls.getFirst());
            assertTrue(nodes.requests.stream().noneMatch(request -> request.body().toString().contains("refused")));
        }
    }
}
