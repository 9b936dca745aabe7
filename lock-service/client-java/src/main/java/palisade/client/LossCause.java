package palisade.client;

/** Why no node confirmed a renewal of a lock in time. See {@link LockLostException#lossCause}. */
public enum LossCause {
    /** An access token or a certificate was rejected. */
    REJECTED,
    /** This process was paused, suspended or starved of CPU. A long garbage collection is such a pause. */
    PAUSED,
    /** The cluster did not respond, or could not serve the renewals. */
    UNREACHABLE
}
