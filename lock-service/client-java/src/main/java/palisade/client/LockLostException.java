package palisade.client;

import java.util.Optional;

/** The lock is no longer held: stop using what it protects. */
public final class LockLostException extends PalisadeException {
    private static final long serialVersionUID = 1;

    private final LossCause lossCause;

    /** Creates an exception, for example in a test. */
    public LockLostException(String message) {
        this(message, null);
    }

    LockLostException(String message, LossCause lossCause) {
        super(message, false);
        this.lossCause = lossCause;
    }

    /** Why no node confirmed a renewal in time. Empty after any other loss, such as a revoked lease. */
    public Optional<LossCause> lossCause() {
        return Optional.ofNullable(lossCause);
    }
}
