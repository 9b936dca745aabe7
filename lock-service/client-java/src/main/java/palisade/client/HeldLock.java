package palisade.client;

import java.time.Duration;
import java.util.Map;

/**
 * One or several locks that the program holds until it closes this object or loses them. Threads may share the object.
 */
public final class HeldLock implements AutoCloseable {
    final Lease lease;
    final Map<String, Long> tokens;

    HeldLock(Lease lease, Map<String, Long> tokens) {
        this.lease = lease;
        this.tokens = tokens;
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
     * Releases the lock. A second call does nothing.
     *
     * @throws LockLostException if the lock was already lost: somebody else may have held it since
     */
    @Override
    public void close() {
        lease.release();
    }
}
