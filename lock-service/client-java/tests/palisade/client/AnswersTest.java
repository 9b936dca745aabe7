package palisade.client;

import static java.time.Duration.ZERO;
import static java.time.Duration.ofMinutes;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static palisade.client.ScriptedNodes.GRANT;
import static palisade.client.TestCluster.eventually;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.FutureTask;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicReference;
import org.junit.jupiter.api.Test;
import palisade.client.ScriptedNodes.Answer;

/** Tests that the client believes only answers to its own requests, and no more than they say. */
class AnswersTest {
    private static final String OTHER = "0".repeat(32);
    private static final Answer TAKEN = Answer.problem(409, "lock_held", false);

    /** A grant or a renewal with these fields. By default, its TTL is long, and the next renewal is due soon. */
    private static Answer grant(Map<String, Object> fields) {
        Map<String, Object> body = new HashMap<>(Map.of("granted", true, "ttl_ms", 600_000, "renew_after_ms", 300));
        body.putAll(fields);
        return Answer.of(200, body);
    }

    /** Starts a node that gives these answers, and then repeats the last. */
    private static ScriptedNodes inTurn(Answer... answers) throws Exception {
        var next = new AtomicInteger();
        return new ScriptedNodes(1, request -> answers[Math.min(next.getAndIncrement(), answers.length - 1)]);
    }

    @Test
    void lockOneOf_believes_only_one_lock_of_its_list() throws Exception {
        for (List<String> names : List.of(List.of("c"), List.of("a", "b"), List.<String>of())) {
            var locks = names.stream().map(name -> Map.of("lock", name, "token", 7)).toList();
            try (var nodes = inTurn(grant(Map.of("locks", locks)), TAKEN)) {
                var request = nodes.client().build().lockOneOf(List.of("a", "b")).timeout(ZERO);
                assertThrows(LockHeldException.class, request::acquire);
            }
        }
    }

    @Test
    void acquire_repeats_after_a_foreign_answer() throws Exception {
        for (Answer foreign : List.of(grant(Map.of("lease_id", OTHER)), grant(Map.of("request_id", OTHER)),
                grant(Map.of("locks", List.of(Map.of("lock", "b", "token", 7)))),
                Answer.of(409, Map.of("code", "lease_ended", "lease_id", OTHER, "outcome", "not_applied",
                        "retryable", false)))) {
            try (var nodes = inTurn(foreign, TAKEN)) {
                assertThrows(LockHeldException.class, () -> nodes.client().build().lock("a").timeout(ZERO).acquire());
                assertNotEquals(nodes.requests.get(0).port(), nodes.requests.get(1).port());
            }
        }
    }

    @Test
    void fence_ignores_the_verdict_on_another_token() throws Exception {
        try (var nodes = inTurn(Answer.of(200, Map.of("lock", "a", "position", "1.0", "token", 8, "verdict", "current")),
                Answer.of(409, Map.of("lock", "a", "position", "1.0", "token", 7, "verdict", "superseded")))) {
            assertEquals(Fence.SUPERSEDED, nodes.client().build().fence("a", 7));
        }
    }

    @Test
    void renew_ignores_foreign_and_old_answers() throws Exception {
        for (Answer foreign : List.of(grant(Map.of("lease_id", OTHER)), grant(Map.of("position", "0.0")))) {
            // A late grant is renewed before `acquire` returns, so the answers change only afterwards.
            var answer = new AtomicReference<>(grant(Map.of("ttl_ms", 100_000)));
            try (var nodes = new ScriptedNodes(1, request -> answer.get())) {
                HeldLock lock = nodes.client().build().lock("a").acquire();
                answer.set(foreign);
                int renewals = nodes.at("/v1/renew").size();
                eventually("it is repeated", () -> nodes.at("/v1/renew").size() >= renewals + 2);
                assertTrue(lock.check().toMillis() < 100_000);
            }
        }
    }

    @Test
    void a_renewal_without_the_lock_is_a_loss() throws Exception {
        for (Object holds : List.of(List.of(), List.of(Map.of("lock", "a", "token", 8)))) {
            var answer = new AtomicReference<>(grant(Map.of()));
            try (var nodes = new ScriptedNodes(1, request -> answer.get())) {
                var losses = new AtomicInteger();
                HeldLock lock = nodes.client().build().lock("a").onLost(why -> losses.incrementAndGet()).acquire();
                answer.set(grant(Map.of("holds", holds)));
                eventually("the loss is reported", () -> losses.get() > 0);
                assertTrue(assertThrows(LockLostException.class, lock::close).getMessage().contains("no longer holds"));
                assertEquals(1, losses.get());
            }
        }
    }

    @Test
    void acquire_counts_only_with_what_is_left_of_the_grant() throws Exception {
        try (var nodes = new ScriptedNodes(1, request -> {
            if (!request.path().equals("/v1/acquire")) {
                return grant(Map.of("renew_after_ms", 200_000));
            }
            boolean isTry = Json.number(request.body(), "wait_ms") == 0;
            return isTry ? TAKEN : grant(Map.of("renew_after_ms", 200_000, "remaining_ms", 500_000));
        }); var lock = nodes.client().build().lock("a").ttl(ofMinutes(10)).acquire()) {
            assertTrue(lock.check().toMillis() < 500_000);
        }
    }

    @Test
    void acquire_refuses_an_old_grant_that_has_ended() throws Exception {
        var renewals = new AtomicInteger();
        try (var nodes = new ScriptedNodes(1, request -> {
            if (request.path().equals("/v1/renew")) {
                renewals.incrementAndGet();
            } else if (request.path().equals("/v1/acquire")) {
                if (Json.number(request.body(), "wait_ms") == 0) {
                    return TAKEN;
                }
                eventually("a new lease is renewed", () -> renewals.get() >= 2);
            }
            return grant(Map.of("holds", List.of()));
        })) {
            var error = assertThrows(UnavailableException.class, () -> nodes.client().build().lock("a").acquire());
            assertTrue(error.getMessage().contains("no longer holds"), error.getMessage());
        }
    }

    @Test
    void setValue_sends_no_value_while_an_older_one_is_under_way() throws Exception {
        var answered = new CountDownLatch(1);
        try (var nodes = new ScriptedNodes(1, request -> {
            if ("old".equals(request.body().get("value"))) {
                answered.await();
            }
            return grant(Map.of("lock", "a", "renew_after_ms", 200_000));
        }); var lock = nodes.client().build().lock("a").acquire()) {
            List<FutureTask<?>> calls = new ArrayList<>();
            for (String value : List.of("old", "new")) {
                var call = new FutureTask<>(() -> {
                    lock.setValue(value);
                    return null;
                });
                calls.add(call);
                Thread caller = new Thread(call);
                caller.start();
                eventually("it waits", () -> !nodes.at("/v1/update").isEmpty()
                        && (value.equals("old") || caller.getState() == Thread.State.WAITING));
            }
            assertTrue(nodes.at("/v1/update").stream().allMatch(request -> request.body().get("value").equals("old")));
            answered.countDown();
            for (FutureTask<?> call : calls) {
                call.get();
            }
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
