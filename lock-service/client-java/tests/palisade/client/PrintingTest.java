package palisade.client;

import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.io.PrintWriter;
import java.io.StringWriter;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CopyOnWriteArrayList;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;

class PrintingTest {
    private static final String TOKEN = "hunter2";

    @Test
    void printed_objects_and_stack_traces_show_no_secret() throws Exception {
        StringWriter text = new StringWriter();
        List<Observation> seen = new CopyOnWriteArrayList<>();
        try (var cluster = new TestCluster()) {
            var builder = PalisadeClient.builder(cluster.url).token(TOKEN).headers(Map.of("x-key", TOKEN)).observer(seen::add);
            try (var client = builder.timeout(Duration.ofMillis(TestCluster.TEST_TIMEOUT)).build()) {
                LockRequest request = client.lock("a");
                HeldLock lock = request.acquire();
                text.write(List.of(builder, client, request, request.asLock(), lock, client.watch("a"), client.holders("a")).toString());
                for (Executable failing : List.<Executable>of(
                        () -> request.timeout(Duration.ZERO).acquire(),
                        () -> lock.setValue("x".repeat(20_000)),
                        () -> {
                            cluster.revoke("a");
                            lock.setValue("late");
                        },
                        lock::close,
                        () -> PalisadeClient.builder(cluster.url).token("Bearer " + TOKEN).build(),
                        () -> PalisadeClient.builder(cluster.url).tokenFile(Path.of(TOKEN)).build(),
                        () -> PalisadeClient.builder(cluster.url).proxy("http://user:" + TOKEN + " @127.0.0.1").build(),
                        () -> PalisadeClient.of("http://user:" + TOKEN + ",x@127.0.0.1"))) {
                    assertThrows(RuntimeException.class, failing).printStackTrace(new PrintWriter(text));
                }
                String printed = text.toString() + seen;
                assertFalse(printed.contains(TOKEN) || printed.contains(lock.lease.secret), printed);
            }
        }
    }
}
