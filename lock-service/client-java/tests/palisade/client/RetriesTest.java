package palisade.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static palisade.client.ScriptedNodes.GRANT;
import static palisade.client.ScriptedNodes.LEASE;
import static palisade.client.TestCluster.eventually;

import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.stream.Collectors;
import org.junit.jupiter.api.Test;
import palisade.client.ScriptedNodes.Answer;
import palisade.client.ScriptedNodes.Request;

/** Tests what the client does when nodes fail. */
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
    void a_quiet_watch_forgets_old_rejections() throws Exception {
        Answer heartbeat = new Answer(200, "event: heartbeat\ndata: {\"position\":\"1.0\"}\n\n");
        Answer rejection = Answer.problem(401, "unauthenticated", false);
        Answer event = new Answer(200, "data: {\"type\":\"granted\",\"lock\":\"a\",\"position\":\"2.0\"}\n\n");
        var answers = List.of(rejection, heartbeat, rejection).iterator();
        // On a busy machine, health checks come in between.
        try (var nodes = new ScriptedNodes(2, request -> request.path().equals("/healthz") ? new Answer(200, "ok")
                : answers.hasNext() ? answers.next() : event);
                var watch = nodes.client().token("secret").build().watch("a")) {
            assertEquals("granted", watch.next().type());
        }
    }

    @Test
    void a_trace_is_passed_on_except_with_renewals() throws Exception {
        String trace = "00-0123456789abcdef0123456789abcdef-0123456789abcdef-01";
        try (var nodes = new ScriptedNodes(1, request -> Answer.of(200, Map.of("ttl_ms", 15_000, "renew_after_ms", 0,
                "granted", true)))) {
            try (var lock = nodes.client().build().lock("a").traceparent(trace).acquire()) {
                eventually("it is renewed", () -> lock.isHeld() && nodes.paths().contains("/v1/renew"));
            }
            assertEquals(Set.of("/v1/acquire", "/v1/leases/revoke"), nodes.requests.stream()
                    .filter(request -> trace.equals(request.traceparent())).map(Request::path).collect(Collectors.toSet()));
        }
    }
}
