package palisade.client;

import java.util.Map;

/** The run gets no further attempt: the last one has failed, or it has had {@link LockRequest#maxAttempts}. */
public final class RunFailedException extends RefusedException {
    private static final long serialVersionUID = 1;

    /** Creates an exception with the code {@code run_failed}, for tests. */
    public RunFailedException(String detail) {
        super("run_failed", detail);
    }

    RunFailedException(Map<String, Object> problem, String detail) {
        super(problem, detail, false);
    }
}
