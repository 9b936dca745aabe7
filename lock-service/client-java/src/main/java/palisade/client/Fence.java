package palisade.client;

/** Whether a lock is still held with a fencing token. */
public enum Fence {
    /** The lock was held with this fencing token a moment ago. */
    CURRENT,
    /** The lock was released or lost, even if nobody has acquired it since. This result is final. */
    SUPERSEDED,
    /** The cluster never issued this fencing token. */
    UNKNOWN
}
