package palisade.client;

import java.time.Duration;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.locks.ReentrantLock;

/**
 * One or several locks that the program holds until it closes this object or loses them. Threads may share the object.
 */
public final class HeldLock implements AutoCloseable {
    final Lease lease;
    final Map<String, Long> tokens;
    private final Attempt attempt;
    /** Lets calls of {@link #setValue} run in their order, so that no call overtakes an earlier one. */
    private final ReentrantLock updating = new ReentrantLock(true);
    /** The position of the grant or the last update. The answer to the next update must be later. */
    private String position;

    HeldLock(Lease lease, Map<String, Long> tokens, String position, Attempt attempt) {
        this.lease = lease;
        this.tokens = tokens;
        this.position = position;
        this.attempt = attempt;
    }

    /** The name of the first lock that was acquired. With {@link PalisadeClient#lockOneOf}, this is the lock you got. */
    public String name() {
        return tokens.keySet().iterator().next();
    }

    /**
     * The fencing token. With several locks, it belongs to the first lock that you named.
     *
     * @throws LockLostException if the lock is no longer held
     */
    public long token() {
        return tokens().values().iterator().next();
    }

    /**
     * The fencing token of each lock, by the name of the lock.
     *
     * @throws LockLostException if the locks are no longer held
     */
    public Map<String, Long> tokens() {
        lease.check();
        return tokens;
    }

    /** In {@link LockRequest#once}, which attempt of the run this is. Otherwise null. */
    public Attempt attempt() {
        return attempt;
    }

    /**
     * Returns how long the lock is safe to use even if no further renewal succeeds. This method reads the clock, so it
     * notices a loss even if the whole process was paused.
     *
     * @throws LockLostException if the lock is no longer held
     */
    public Duration check() {
        return Duration.ofMillis(lease.check());
    }

    /** Whether {@link #check} succeeds. */
    public boolean isHeld() {
        try {
            lease.check();
            return true;
        } catch (LockLostException error) {
            return false;
        }
    }

    /**
     * Changes the {@link LockRequest#value value} of each lock, one after the other. Null removes it. After an
     * exception, some of several locks can have the new value, whatever {@code maybeApplied} says.
     *
     * <p>If the request is retried, the abandoned attempt can arrive late and overwrite a newer value, because Java's
     * {@code HttpClient} cannot close a connection with a TCP reset.
     *
     * @throws LockLostException if the lock is no longer held
     * @throws UnavailableException if no node answers. The value may have changed all the same.
     * @throws RefusedException if the cluster rejects the value
     */
    public void setValue(String text) throws InterruptedException {
        updating.lockInterruptibly();
        try {
            for (String name : tokens.keySet()) {
                update(name, text);
            }
        } finally {
            updating.unlock();
        }
    }

    private void update(String name, String text) throws InterruptedException {
        lease.check();
        Map<String, Object> body = new HashMap<>(Map.of("lease", lease.secret, "token", tokens.get(name)));
        body.put("value", text);
        String earlier = position;
        try {
            Map<String, Object> answer = lease.call("/v1/update", body)
                    .expecting(reply -> name.equals(reply.get("lock")) && Question.isLater(Json.text(reply, "position"), earlier))
                    .answer();
            position = Json.text(answer, "position");
        } catch (RefusedException error) {
            if (Lease.hasHoldEnded(error)) {
                lease.lose("the cluster rejected a new value (" + error.getMessage() + ")");
                lease.check();
            }
            throw error;
        }
    }

    interface Work<T, E extends Exception> {
        T run() throws E, InterruptedException;
    }

    /** Runs the work in this thread, and then releases the lock. Throws if the lock was lost. */
    <T, E extends Exception> T runAndClose(Work<T, E> work) throws E, InterruptedException {
        lease.isBoundToThread = true;
        try (this) {
            T result = work.run();
            ResultCheck.requireFinished(result, this);
            return result;
        }
    }

    /**
     * Releases the lock. A second call does nothing. If no node responds within 3 s and before the local deadline, the
     * release continues in the background. The wait behind other releases does not count towards the 3 s.
     *
     * @throws LockLostException if the lock was already lost: somebody else may have held it since. The release then
     *     runs in the background, unless the JVM is exiting and the local deadline has not passed.
     */
    @Override
    public void close() {
        lease.release();
    }
}
