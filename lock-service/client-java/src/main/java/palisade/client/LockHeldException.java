package palisade.client;

import java.util.Map;

/** Somebody else holds the lock, and the lock did not become free in time. */
public final class LockHeldException extends RefusedException {
    private static final long serialVersionUID = 1;

    LockHeldException(Map<String, Object> problem, String detail) {
        super(problem, detail, false);
    }
}
