package palisade.client;

import static java.time.Duration.ZERO;
import static java.time.Duration.ofMillis;
import static java.time.Duration.ofSeconds;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static palisade.client.ScriptedNodes.GRANT;
import static palisade.client.ScriptedNodes.LEASE;
import static palisade.client.TestCluster.eventually;

import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.Collectors;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import palisade.client.ScriptedNodes.Answer;
import palisade.client.ScriptedNodes.Request;

/** Tests what the client does when nodes fail. */
class RetriesTest {
    private static Answer granted(Request request) {
        return Answer.of(200, request.path().equals("/v1/acquire") ? GRANT : LEASE);
    }

    @Test
    void a_free_lock_needs_one_request_and_a_wait_creates_its_lease_first() throws Exception {
        var refusals = new ConcurrentLinkedQueue<>(List.of("lock_held", "held_back"));
        try (var nodes = new ScriptedNodes(1, request -> {
            boolean isTry = request.path().equals("/v1/acquire") && Json.number(request.body(), "wait_ms") == 0;
            String refusal = isTry ? refusals.poll() : null;
            return refusal == null ? granted(request) : Answer.problem(409, refusal, refusal.equals("held_back"));
        })) {
            PalisadeClient client = nodes.client().build();
            for (int round = 0; round < 3; round++) {
                client.lock("a").acquire().close();
            }
            String waited = "/v1/acquire /v1/leases /v1/acquire /v1/leases/revoke ";
            assertEquals(waited + waited + "/v1/acquire /v1/leases/revoke", String.join(" ", nodes.paths()));
        }
    }

    @Test
    void a_quota_that_stays_exceeded_is_reported_as_refused() throws Exception {
        Map<String, Object> quota =
                Map.of("code", "quota_exceeded", "retryable", true, "outcome", "not_applied", "retry_after_ms", 5_000);
        try (var nodes = new ScriptedNodes(1, request -> Answer.of(429, quota));
                var client = nodes.client().timeout(ofSeconds(5)).build()) {
            // On a busy machine, an attempt can time out. Then the client rightly says that the outcome is unknown.
            eventually("a call has got all its answers", () -> {
                var error = assertThrows(PalisadeException.class, () -> client.lock("a").timeout(ZERO).acquire());
                if (error instanceof RefusedException refused) {
                    assertEquals(List.of("quota_exceeded", false), List.of(refused.code(), refused.maybeApplied()));
                    return true;
                }
                assertTrue(error.getMessage().contains("no answer in time"), error.getMessage());
                return false;
            });
        }
    }

    @Test
    void granted_false_means_still_waiting_whatever_the_status() throws Exception {
        var statuses = new ConcurrentLinkedQueue<>(List.of(202, 200, 409, 503));
        try (var nodes = new ScriptedNodes(1, request -> {
            Integer status = request.path().equals("/v1/acquire") ? statuses.poll() : null;
            return status == null ? granted(request) : new Answer(status, "{\"granted\":false}", 0);
        })) {
            try (var lock = nodes.client().build().lock("a").acquire()) {
                assertEquals(7, lock.token());
            }
            assertEquals(5, nodes.at("/v1/acquire").size());
            assertEquals(1, nodes.at("/v1/acquire").stream().map(Request::body).distinct().count());
        }
    }

    @Test
    void an_acquire_with_an_unknown_outcome_is_cancelled_and_its_lease_ended() throws Exception {
        // The first answer is lost. The second answer does not show whether the first request had an effect.
        for (Answer second : new Answer[] {null, Answer.problem(403, "forbidden", false)}) {
            var acquires = new AtomicInteger();
            try (var nodes = new ScriptedNodes(2, request ->
                    !request.path().equals("/v1/acquire") ? granted(request) : acquires.incrementAndGet() == 1 ? null : second)) {
                var error = assertThrows(PalisadeException.class,
                        () -> nodes.client().timeout(ofSeconds(3)).build().lock("a").timeout(ZERO).acquire());
                assertTrue(error.maybeApplied(), error.getMessage());
                eventually("the lease is ended", () -> nodes.paths().contains("/v1/leases/revoke"));
                Request acquire = nodes.at("/v1/acquire").get(0);
                Request cancel = nodes.at("/v1/cancel").get(0);
                for (String id : List.of("lease", "request_id")) {
                    assertEquals(acquire.body().get(id), cancel.body().get(id));
                }
                assertEquals(acquire.body().get("lease"), nodes.at("/v1/leases/revoke").get(0).body().get("lease"));
            }
        }
    }

    @Test
    void an_error_names_every_node_and_why_it_did_not_answer() throws Exception {
        List<Answer> answers = List.of(Answer.problem(503, "no_leader", true), new Answer(200, "<html>", 0), new Answer(421, "", 0));
        try (var nodes = new ScriptedNodes(3, request -> answers.get(request.node()))) {
            List<String> urls = new ArrayList<>(nodes.urls);
            urls.add("http://127.0.0.1:1");
            PalisadeClient client = PalisadeClient.builder(String.join(" , ", urls) + ",").timeout(ofSeconds(2)).build();
            String message = assertThrows(UnavailableException.class, () -> client.lock("a").acquire()).getMessage();
            List<String> reasons = List.of("scripted (no_leader)", "HTTP 200, not from Palisade", "nodes use this port for each other",
                    "cannot connect");
            for (int node = 0; node < urls.size(); node++) {
                assertTrue(message.contains(urls.get(node) + ": " + reasons.get(node)), message);
            }
        }
    }

    @Test
    void a_call_ends_at_its_deadline_even_if_the_answer_comes_slowly() throws Exception {
        try (var nodes = new ScriptedNodes(1, request -> new Answer(200, " ".repeat(3_000), 100))) {
            long begin = BootClock.now();
            assertThrows(UnavailableException.class, () -> nodes.client().timeout(ofMillis(500)).build().lock("a").acquire());
            assertTrue(BootClock.now() - begin < TestCluster.TEST_TIMEOUT);
        }
    }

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
    void many_calls_that_fail_together_do_not_flood_the_cluster() throws Exception {
        try (var nodes = new ScriptedNodes(3, request -> Answer.problem(503, "overloaded", true))) {
            PalisadeClient client = nodes.client().timeout(ofSeconds(1)).build();
            ExecutorService threads = Executors.newCachedThreadPool();
            long begin = BootClock.now();
            List<Future<?>> calls = new ArrayList<>();
            for (int call = 0; call < 40; call++) {
                calls.add(threads.submit(() -> assertThrows(UnavailableException.class, () -> client.lock("a").acquire())));
            }
            for (Future<?> call : calls) {
                call.get();
            }
            threads.shutdown();
            // Each call sends one request. The retry budget allows 30 more at once, and then 10 per second.
            long seconds = (BootClock.now() - begin) / 1000 + 1;
            int sent = nodes.at("/v1/acquire").size();
            assertTrue(sent <= 40 + 30 + 10 * seconds, sent + " requests in " + seconds + " s");
        }
    }

    @Test
    void a_replaced_access_token_is_read_again_after_a_rejection(@TempDir Path folder) throws Exception {
        Path file = Files.writeString(folder.resolve("token"), "first\n");
        try (var nodes = new ScriptedNodes(1, request -> {
            if (request.authorization().equals("Bearer first")) {
                // The file is replaced while the request is on its way.
                Files.writeString(file, "\uFEFFsecond", StandardCharsets.UTF_16LE);
                return Answer.problem(401, "unauthenticated", false);
            }
            return request.authorization().equals("Bearer second") ? granted(request) : Answer.problem(401, "unauthenticated", false);
        })) {
            PalisadeClient client = nodes.client().tokenFile(file).build();
            client.lock("a").acquire().close();
            Files.delete(file); // The file can be missing while it is being replaced.
            client.lock("a").acquire().close();
            PalisadeClient wrong = nodes.client().token("third").build();
            assertEquals("unauthenticated", assertThrows(RefusedException.class, () -> wrong.lock("a").acquire()).code());
        }
    }

    @Test
    void a_quiet_watch_forgets_old_rejections() throws Exception {
        Answer heartbeat = new Answer(200, "event: heartbeat\ndata: {\"position\":\"1.0\"}\n\n", 0);
        Answer rejection = Answer.problem(401, "unauthenticated", false);
        Answer event = new Answer(200, "data: {\"type\":\"granted\",\"lock\":\"a\",\"position\":\"2.0\"}\n\n", 0);
        var answers = List.of(rejection, heartbeat, rejection).iterator();
        // On a busy machine, health checks come in between.
        try (var nodes = new ScriptedNodes(2, request -> request.path().equals("/healthz") ? new Answer(200, "ok", 0)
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
