package palisade.client;

/** How a fencing token compares with the newest fencing token of its lock. */
public enum Fence {
    /** The fencing token was the newest a moment ago. */
    CURRENT,
    /** A later holder has a higher fencing token. This result is final. */
    SUPERSEDED,
    /** The cluster never issued this fencing token. */
    UNKNOWN
}
