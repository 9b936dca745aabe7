package palisade.client.testing;

import java.util.ArrayDeque;
import java.util.Deque;
import java.util.HashMap;
import java.util.Map;

/** The history of one lock of a {@link FakeCluster}, and the rules for its runs. It forgets nothing. */
final class FakeHistory {
    private static final long DEFAULT_MAX_ATTEMPTS = 3;
    private static final int SHOWN_HOLDS = 100;

    /** The holds with the fields of the HTTP API, newest first. */
    private final Deque<Map<String, Object>> holds = new ArrayDeque<>();

    /** Returns the code with which a request is refused if it must not try its run, or else null. */
    String refusalOf(Map<String, Object> request) {
        Map<String, Object> run = run(request.get("once"));
        if (run == null || run.get("state").equals("running")) {
            return null;
        }
        if (run.get("state").equals("succeeded")) {
            return "run_done";
        }
        boolean hasFailed = run.get("state").equals("failed") && !Boolean.TRUE.equals(request.get("retry_failed"));
        long allowed = (Long) request.getOrDefault("max_attempts", DEFAULT_MAX_ATTEMPTS);
        return hasFailed || (Long) run.get("attempts") >= allowed ? "run_failed" : null;
    }

    /** Records a grant, and returns its fields about the attempt. */
    Map<String, Object> begin(Map<String, Object> request, long token) {
        Map<String, Object> hold = new HashMap<>(
                Map.of("owner", request.get("owner"), "token", token, "began_unix_ms", System.currentTimeMillis()));
        Map<String, Object> last = run(request.get("once"));
        holds.addFirst(hold);
        if (!request.containsKey("once")) {
            return Map.of();
        }
        long attempt = last == null ? 1 : (Long) last.get("attempts") + 1;
        hold.putAll(Map.of("run", request.get("once"), "attempt", attempt));
        return last == null ? Map.of("attempt", attempt) : Map.of("attempt", attempt, "previous_attempt", last.get("state"));
    }

    /** Records the end of the current hold, if that is a recorded one. */
    void end(String how) {
        Map<String, Object> hold = holds.peekFirst();
        if (hold != null && hold.putIfAbsent("end", how) == null) {
            long date = System.currentTimeMillis();
            hold.putAll(Map.of("ended_unix_ms", date, "duration_ms", date - (Long) hold.get("began_unix_ms")));
        }
    }

    /** Records the result of a hold that has not ended. Returns whether the hold has this result now. */
    boolean recordResult(Map<String, Object> request) {
        var hold = holds.stream().filter(each -> each.get("token").equals(request.get("token"))).findAny().orElseThrow();
        if (!hold.containsKey("end")) {
            hold.put("result", request.get("result"));
            hold.put("message", request.get("message"));
        }
        return request.get("result").equals(hold.get("result"));
    }

    Map<String, Object> view(Object lock, Object run) {
        Map<String, Object> view = new HashMap<>(Map.of("lock", lock));
        view.put("holds", holds.stream().limit(SHOWN_HOLDS).filter(hold -> run == null || run.equals(hold.get("run")))
                .map(HashMap::new).toList());
        holds.stream().filter(hold -> "succeeded".equals(hold.get("result"))).findFirst()
                .ifPresent(hold -> view.put("last_success", new HashMap<>(hold)));
        view.put("run", run(run));
        return view;
    }

    /** Returns null if the run has had no attempt. A cancelled one does not count: the program has not used the lock. */
    private Map<String, Object> run(Object name) {
        for (Map<String, Object> hold : holds) {
            if (name != null && name.equals(hold.get("run")) && !"cancel".equals(hold.get("end"))) {
                Object state = hold.getOrDefault("result", hold.containsKey("end") ? "unfinished" : "running");
                return Map.of("state", state, "attempts", hold.get("attempt"), "token", hold.get("token"));
            }
        }
        return null;
    }
}
