package palisade.client;

import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.function.Consumer;

/** Keeps a failure of the application's callbacks from affecting the client. */
final class Callbacks {
    private static final System.Logger LOG = System.getLogger("palisade.client");

    private Callbacks() {}

    static <T> void callSafely(String name, Consumer<T> callback, T argument) {
        try {
            callback.accept(argument);
        } catch (Throwable error) { // Even after an Error, the application must get or release its lock.
            LOG.log(System.Logger.Level.WARNING, name + " has failed", error);
        }
    }

    /** Waits for a callback in another thread, and returns whether it has returned. An interrupt stays pending. */
    static boolean awaitReturn(Future<?> callback, long milliseconds) {
        try {
            callback.get(milliseconds, TimeUnit.MILLISECONDS);
        } catch (InterruptedException error) {
            Thread.currentThread().interrupt();
        } catch (ExecutionException | TimeoutException error) {
            // The result tells these two apart.
        }
        return callback.isDone();
    }
}
