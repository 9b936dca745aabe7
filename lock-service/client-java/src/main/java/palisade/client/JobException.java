package palisade.client;

import java.util.Objects;

/**
 * Fails a job, and stores a message in the job history. Of other exceptions, the history gets only the class, because
 * their messages may contain secrets. It also works as the cause of another exception.
 */
public class JobException extends RuntimeException {
    private static final long serialVersionUID = 1;

    /** Everybody who can read the history sees {@code message}. It is cut to 512 bytes. */
    public JobException(String message) {
        this(message, null);
    }

    /** The history gets nothing of {@code cause}, which may be null. */
    public JobException(String message, Throwable cause) {
        super(Objects.requireNonNull(message, "message"), cause);
    }
}
