package palisade.client;

import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static palisade.client.ScriptedNodes.GRANT;
import static palisade.client.TestCluster.eventually;

import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.FutureTask;
import java.util.concurrent.atomic.AtomicReference;
import org.junit.jupiter.api.Test;
import palisade.client.ScriptedNodes.Answer;

/** Tests that the client believes only answers to its own requests, and no more than they say. */
class AnswersTest {
    @Test
    void setValue_sends_no_value_while_an_older_one_is_under_way() throws Exception {
        var answered = new CountDownLatch(1);
        try (var nodes = new ScriptedNodes(1, request -> {
            if ("old".equals(request.body().get("value"))) {
                answered.await();
            }
            return Answer.of(200, Map.of("granted", true, "lock", "a", "ttl_ms", 600_000, "renew_after_ms", 200_000));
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
