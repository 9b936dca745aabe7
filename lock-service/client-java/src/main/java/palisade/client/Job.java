package palisade.client;

/**
 * The work of {@link LockRequest#once} and {@link LockRequest#record}.
 *
 * @param <E> the checked exception of the work, if it has one
 */
@FunctionalInterface
public interface Job<E extends Exception> {
    /**
     * Does the work. It should call {@link HeldLock#check} often, and must not close the lock.
     *
     * <p>It must wait for each {@code Future} that it starts, with {@code get} or {@code join}. Java discards the value
     * of a lambda such as {@code lock -> pool.submit(task)}, so the client cannot see it, and records a success.
     */
    void run(HeldLock lock) throws E;
}
