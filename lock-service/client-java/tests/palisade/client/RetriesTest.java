package palisade.client;

import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static palisade.client.ScriptedNodes.GRANT;
import static palisade.client.ScriptedNodes.LEASE;
import static palisade.client.TestCluster.eventually;

import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicReference;
import org.junit.jupiter.api.Test;
import palisade.client.ScriptedNodes.Answer;

/** Tests responses that come too late, and the trace of a request. */
class RetriesTest {
    @Test
    void an_answer_that_arrives_after_the_deadline_renews_nothing() throws Exception {
        try (var nodes = new ScriptedNodes(1, request -> {
            if (request.path().equals("/v1/renew")) {
                Thread.sleep(2_500);
            }
            return Answer.of(200, request.path().equals("/v1/acquire") ? GRANT : LEASE);
        })) {
            Lease lease = new Lease(nodes.client().build().cluster, nodes.client().build().lock("a"));
            lease.reporter = new Reporter(nodes.client().build(), List.of("a"));
            Map<String, Object> grant = Map.of("ttl_ms", 3_000, "remaining_ms", 3_000, "renew_after_ms", 1_000);
            HeldLock lock = lease.hold(BootClock.now(), grant, Map.of());
            eventually("it is lost", () -> !lock.isHeld());
            lease.confirm(BootClock.now(), 15_000, 5_000);
            assertThrows(LockLostException.class, lease::check);
        }
    }

    @Test
    void acquire_returns_no_lock_of_a_closed_client() throws Exception {
        var client = new AtomicReference<PalisadeClient>();
        try (var nodes = new ScriptedNodes(1, request -> {
            if (request.path().equals("/v1/acquire")) {
                new Thread(client.get()::close).start();
                eventually("it is closed", () -> client.get().cluster.isClosed);
            }
            return Answer.of(200, GRANT);
        })) {
            client.set(nodes.client().build());
            assertThrows(IllegalStateException.class, () -> client.get().lock("a").acquire());
            assertTrue(nodes.paths().contains("/v1/leases/revoke"));
        }
    }
}
