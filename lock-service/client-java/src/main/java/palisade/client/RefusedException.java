package palisade.client;

import java.util.Map;

/** The cluster rejected the request. */
public class RefusedException extends PalisadeException {
    private static final long serialVersionUID = 1;

    private final String code;
    /** All fields of the cluster's error reply. */
    final transient Map<String, Object> problem;

    /** Creates an exception with a {@link #code}, for tests. */
    public RefusedException(String code, String detail) {
        this(Map.of("code", code), detail, false);
    }

    RefusedException(Map<String, Object> problem, String detail, boolean maybeApplied) {
        super(detail + " (" + Json.text(problem, "code") + ")", maybeApplied);
        this.code = Json.text(problem, "code");
        this.problem = problem;
    }

    /** One of the codes in the HTTP API's reference, such as {@code forbidden}. */
    public String code() {
        return code;
    }

    /** Whether the cluster grants no lock, because it is in the wait after a restore. */
    boolean isAfterRestore() {
        return code.equals("held_back") || "restored".equals(problem.get("reason"));
    }

    /** Whether an administrator has ended the lease. */
    boolean isRevoked() {
        return "lease_revoked_by_id".equals(problem.get("lease_end"));
    }
}
