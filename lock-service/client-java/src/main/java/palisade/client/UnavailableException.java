package palisade.client;

/**
 * No node could serve the request in time, the cluster grants no locks yet after a restore, or the process cannot start
 * the threads that a held lock needs. The message says which.
 */
public final class UnavailableException extends PalisadeException {
    private static final long serialVersionUID = 1;

    /** Whether the call failed because the client did not accept the nodes' certificates. */
    final boolean isUntrusted;
    private final String reason;

    /** Creates an exception, for tests. See {@link #maybeApplied}. */
    public UnavailableException(String reason, boolean maybeApplied) {
        this(reason, maybeApplied, false);
    }

    UnavailableException(String reason, boolean maybeApplied, boolean isUntrusted) {
        this("no node could serve the request in time (" + reason + ")", reason, maybeApplied, isUntrusted);
    }

    private UnavailableException(String message, String reason, boolean maybeApplied, boolean isUntrusted) {
        super(message + (maybeApplied ? "; the request may have been applied" : ""), maybeApplied);
        this.isUntrusted = isUntrusted;
        this.reason = reason;
    }

    /** Returns an error whose cause is not an outage. */
    static UnavailableException because(String message, boolean maybeApplied) {
        return new UnavailableException(message, message, maybeApplied, false);
    }

    /** Returns this error for a wait in which an earlier request may have had its effect. */
    UnavailableException withUnknownOutcome() {
        return new UnavailableException(reason, true, isUntrusted);
    }
}
