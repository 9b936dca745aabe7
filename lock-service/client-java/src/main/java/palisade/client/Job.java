package palisade.client;

/**
 * The work of {@link LockRequest#once} and {@link LockRequest#record}.
 *
 * @param <E> the checked exception of the work, if it has one
 */
@FunctionalInterface
public interface Job<E extends Exception> {
    /** Does the work. It should call {@link HeldLock#check} often, and must not close the lock. */
    void run(HeldLock lock) throws E;
}
