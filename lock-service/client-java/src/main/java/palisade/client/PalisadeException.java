package palisade.client;

/**
 * The base class of all failures of locks and requests. It is unchecked, so that a failure also stops code that does
 * not expect one.
 *
 * <p>Wrong arguments cause an {@link IllegalArgumentException} instead. An interrupt causes an
 * {@link InterruptedException}.
 */
public abstract class PalisadeException extends RuntimeException {
    private static final long serialVersionUID = 1;

    private final boolean maybeApplied;

    PalisadeException(String message, boolean maybeApplied) {
        super(message);
        this.maybeApplied = maybeApplied;
    }

    /**
     * True if an answer was lost, so that the request may have had an effect. If the request was an {@code acquire},
     * the client releases in the background any lock that was granted.
     */
    public boolean maybeApplied() {
        return maybeApplied;
    }
}
