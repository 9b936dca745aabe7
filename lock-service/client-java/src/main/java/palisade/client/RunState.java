package palisade.client;

import java.util.Arrays;

/** What has become of a run, or of a recorded hold. */
public enum RunState {
    /** The lock is still held. */
    RUNNING,
    /** The holder has recorded a success. */
    SUCCEEDED,
    /** The holder has recorded a failure. */
    FAILED,
    /** The hold has ended without a result. The work may be done in part, or completely. */
    UNFINISHED,
    /** A state of a newer cluster, which this client does not know. */
    UNKNOWN;

    /** Returns null for null. */
    static RunState of(String name) {
        return name == null ? null
                : Arrays.stream(values()).filter(state -> state.name().equalsIgnoreCase(name)).findAny().orElse(UNKNOWN);
    }
}
