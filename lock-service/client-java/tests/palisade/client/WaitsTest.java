package palisade.client;

import static java.time.Duration.ofSeconds;
import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static palisade.client.ScriptedNodes.GRANT;
import static palisade.client.ScriptedNodes.STILL_WAITING;
import static palisade.client.TestCluster.TEST_TIMEOUT;
import static palisade.client.TestCluster.eventually;

import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.FutureTask;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Supplier;
import java.util.regex.Pattern;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import palisade.client.ScriptedNodes.Answer;

/** Tests the requests of a wait. tests/clients/protocol has the rules that all clients share. */
class WaitsTest {
    private static boolean mayWait(ScriptedNodes nodes, LockRequest request) throws Exception {
        request.acquire().close();
        return Json.number(nodes.at("/v1/acquire").getLast().body(), "wait_ms") > 0;
    }

    @Test
    void only_a_thread_that_could_block_itself_tries_before_it_waits() throws Exception {
        try (var nodes = new ScriptedNodes(1, _ -> Answer.of(200, GRANT)); var client = nodes.client().build()) {
            client.lock("a").and("pool").permits(1, 2).call(() -> {
                var other = new FutureTask<>(() -> mayWait(nodes, client.lock("a")));
                Thread.startVirtualThread(other);
                assertTrue(other.get());
                assertEquals(List.of(false, true, true, false), List.of(mayWait(nodes, client.lock("a")),
                        mayWait(nodes, client.lock("b")), mayWait(nodes, client.lock("pool").permits(1, 2)),
                        mayWait(nodes, client.lock("pool").permits(2, 2))));
                return null;
            });
            assertTrue(mayWait(nodes, client.lock("a")));
        }
    }

    @Test
    void a_wait_begins_although_responses_are_slow() throws Exception {
        try (var node = new RawServer((head, _) -> {
            var timeout = Pattern.compile("palisade-timeout-ms: (\\d+)").matcher(head);
            Thread.sleep(timeout.find() ? Long.parseLong(timeout.group(1)) + 700 : 0);
            return RawServer.response(409, "{\"granted\":false}");
        }); var client = node.client().build()) {
            var body = new HashMap<String, Object>(Map.of("lease", Lease.newId()));
            Call first = client.call("/v1/acquire", body).beginningWait(BootClock.now() + TEST_TIMEOUT);
            assertEquals(false, first.answer().get("granted"));
        }
    }

    @Test
    void a_queued_request_is_cancelled_if_its_next_poll_is_forbidden() throws Exception {
        var isQueued = new AtomicBoolean();
        try (var nodes = new ScriptedNodes(1, request -> !request.path().equals("/v1/acquire") ? Answer.of(200, GRANT)
                : isQueued.getAndSet(true) ? Answer.problem(403, "forbidden", false) : STILL_WAITING);
                var client = nodes.client().build()) {
            assertTrue(assertThrows(RefusedException.class, client.lock("a")::acquire).maybeApplied());
            eventually("it is cancelled", () -> !nodes.at("/v1/cancel").isEmpty());
        }
    }

    private static Answer limit(String code, long retryAfter) {
        return Answer.of(503, Map.of("code", code, "retryable", true, "outcome", "not_applied", "retry_after_ms", retryAfter));
    }

    private static ScriptedNodes.Script ifItWaits(Supplier<Answer> answer) {
        return request -> !request.path().equals("/v1/acquire") ? Answer.of(200, GRANT)
                : Json.number(request.body(), "wait_ms") > 0 ? answer.get() : Answer.problem(409, "lock_held", false);
    }

    @ParameterizedTest
    @ValueSource(strings = {"limit_reached", "quota_exceeded"})
    void a_wait_outlasts_a_queue_that_is_full_for_longer_than_the_request_timeout(String code) throws Exception {
        long fullUntil = BootClock.now() + 3_500;
        try (var nodes = new ScriptedNodes(1, ifItWaits(() -> BootClock.now() < fullUntil ? limit(code, 1_000) : Answer.of(200, GRANT)));
                var client = nodes.client().timeout(ofSeconds(3)).build()) {
            client.lock("a").acquire().close();
            assertTrue(nodes.at("/v1/acquire").size() <= 9, "it does not pause");
        }
    }

    @Test
    void a_full_queue_does_not_hide_a_lost_response_whose_cancel_is_rejected() throws Exception {
        var hasDropped = new AtomicBoolean();
        try (var nodes = new ScriptedNodes(1, request -> !request.path().equals("/v1/acquire") ? Answer.problem(403, "forbidden", false)
                : hasDropped.getAndSet(true) ? limit("limit_reached", 5_000) : null); var client = nodes.client().build()) {
            assertTrue(assertThrows(PalisadeException.class, client.lock("a")::acquire).maybeApplied());
        }
    }

    @Test
    void a_quota_that_also_rejects_free_locks_ends_an_unlimited_wait() throws Exception {
        try (var nodes = new ScriptedNodes(1, _ -> limit("quota_exceeded", 5_000));
                var client = nodes.client().timeout(ofSeconds(5)).build()) {
            assertEquals("quota_exceeded", assertThrows(RefusedException.class, client.lock("a")::acquire).code());
        }
    }

    @Test
    void the_time_in_the_clients_own_queue_counts_against_the_timeout() throws Exception {
        try (var nodes = new ScriptedNodes(1, _ -> Answer.of(200, GRANT)); var client = nodes.client().build()) {
            int turns = client.cluster.requests.drainPermits();
            var acquiring = new FutureTask<>(client.lock("a").timeout(ofSeconds(100))::acquire);
            Thread.startVirtualThread(acquiring);
            eventually("it waits for its turn", client.cluster.requests::hasQueuedThreads);
            Thread.sleep(300);
            client.cluster.requests.release(turns);
            acquiring.get(TEST_TIMEOUT, MILLISECONDS).close();
            assertTrue(Json.number(nodes.at("/v1/acquire").getFirst().body(), "wait_ms") <= 99_710);
        }
    }
}
