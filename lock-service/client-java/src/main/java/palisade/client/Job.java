package palisade.client;

/**
 * The work of {@link LockRequest#once} and {@link LockRequest#record}.
 *
 * @param <E> the checked exception of the work, if it has one
 */
@FunctionalInterface
public interface Job<E extends Exception> {
    /** Does the work. It should call {@link HeldLock#check} often, must wait for the tasks that it starts, and must not close the lock. */
    void run(HeldLock lock) throws E;

    /**
     * A job that has a value, such as {@code lock -> pool.submit(task).get()}. The client checks that the value is not
     * unfinished or failed work, which it could not see in a plain {@code Job}.
     *
     * <p>Java chooses this type for every lambda without braces. So for a {@code void} method, javac reports "void cannot be
     * converted to Object": write <code>lock -&gt; { work(); }</code>. A variable of type {@code Job} drops the value of its
     * lambda, so declare it with this type.
     *
     * @param <E> the checked exception of the work, if it has one
     */
    @FunctionalInterface
    interface WithValue<E extends Exception> extends Job<E> {
        /** Does the work, as {@link Job#run} does. */
        Object call(HeldLock lock) throws E;

        @Override
        default void run(HeldLock lock) throws E {
            call(lock);
        }
    }
}
