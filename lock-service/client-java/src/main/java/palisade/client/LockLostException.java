package palisade.client;

/** The lock is no longer held: stop using what it protects. */
public final class LockLostException extends PalisadeException {
    private static final long serialVersionUID = 1;

    /** Creates an exception, for example in a test. */
    public LockLostException(String message) {
        super(message, false);
    }
}
