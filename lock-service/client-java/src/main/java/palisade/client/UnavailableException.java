package palisade.client;

/** No node could serve the request in time. The message gives the reason for each node. */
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
        super("no node could serve the request in time (" + reason + ")"
                + (maybeApplied ? "; the request may have been applied" : ""), maybeApplied);
        this.isUntrusted = isUntrusted;
        this.reason = reason;
    }

    /** Returns this error for a wait in which an earlier request may have had its effect. */
    UnavailableException withUnknownOutcome() {
        return new UnavailableException(reason, true, isUntrusted);
    }
}
