package palisade.client;

import java.util.Map;

/** Somebody else holds the lock, and the lock did not become free in time. */
public final class LockHeldException extends RefusedException {
    private static final long serialVersionUID = 1;

    /** Creates an exception with the code {@code lock_held}, for tests. */
    public LockHeldException(String detail) {
        super("lock_held", detail);
    }

    LockHeldException(Map<String, Object> problem, String detail, boolean maybeApplied) {
        super(problem, detail, maybeApplied);
    }
}
