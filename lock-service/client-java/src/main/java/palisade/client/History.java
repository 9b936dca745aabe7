package palisade.client;

import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.Map;

/**
 * What the cluster has recorded for a lock.
 *
 * @param holds the last 100 holds, newest first
 * @param lastSuccess the last hold of any run that has recorded a success, even if it is no longer in {@code holds}; may
 *     be null
 * @param run the run that you asked for; null if it has had no attempt
 */
public record History(List<Hold> holds, Hold lastSuccess, Run run) {
    /**
     * A hold of {@link LockRequest#once} or {@link LockRequest#record}. Its dates come from the nodes' clocks.
     *
     * @param owner a name that shows people who held the lock; may be null
     * @param token the fencing token
     * @param run the name of the run; null without a run
     * @param attempt the number of the run's attempt, from 1; 0 without a run
     * @param began the date of the grant
     * @param ended the date of the end; null while the lock is held
     * @param duration how long the lock was held, or has been held so far
     * @param end how the hold has ended, such as {@code release} or {@code lease_expired}; null while the lock is held
     * @param state what the holder has recorded, or that it has not
     * @param message the holder's words about its result; may be null
     */
    public record Hold(String owner, long token, String run, long attempt, Instant began, Instant ended,
            Duration duration, String end, RunState state, String message) {
        static Hold of(Map<String, Object> hold) {
            String end = Json.text(hold, "end");
            RunState result = RunState.of(Json.text(hold, "result"));
            RunState state = result != null ? result : end == null ? RunState.RUNNING : RunState.UNFINISHED;
            return new Hold(Json.text(hold, "owner"), Json.number(hold, "token"), Json.text(hold, "run"),
                    Json.number(hold, "attempt"), date(hold, "began_unix_ms"), date(hold, "ended_unix_ms"),
                    Duration.ofMillis(Json.number(hold, "duration_ms")), end, state, Json.text(hold, "message"));
        }
    }

    /**
     * What the cluster remembers of a run.
     *
     * @param state the state of its last attempt
     * @param attempts how many attempts it has had
     * @param token the fencing token of its last attempt
     */
    public record Run(RunState state, long attempts, long token) {
        static Run of(Map<String, Object> run) {
            return new Run(RunState.of(Json.text(run, "state")), Json.number(run, "attempts"), Json.number(run, "token"));
        }
    }

    static History of(Map<String, Object> reply) {
        Map<String, Object> success = Json.object(reply.get("last_success"));
        Map<String, Object> run = Json.object(reply.get("run"));
        return new History(Json.objects(reply.get("holds")).stream().map(Hold::of).toList(),
                success.isEmpty() ? null : Hold.of(success), run.isEmpty() ? null : Run.of(run));
    }

    private static Instant date(Map<String, Object> object, String name) {
        return object.get(name) == null ? null : Instant.ofEpochMilli(Json.number(object, name));
    }
}
