package palisade.client;

import java.nio.ByteBuffer;
import java.nio.CharBuffer;
import java.nio.charset.CodingErrorAction;
import java.nio.charset.StandardCharsets;
import java.util.Map;
import java.util.Objects;
import java.util.stream.Stream;

/** Runs the work of a job, and records its result unless the work may be incomplete. */
final class JobRunner {
    private static final int MAX_MESSAGE_BYTES = 512;
    /** The causes of an exception can form a circle. */
    private static final int MAX_CAUSES = 32;

    private JobRunner() {}

    /** Returns only if the cluster has recorded a success. Always closes the lock. */
    static <E extends Exception> void run(HeldLock lock, Job<E> job) throws E, InterruptedException {
        lock.<Void, E>runAndClose(() -> {
            try {
                if (job instanceof Job.WithValue<E> withValue) {
                    ResultCheck.requireFinished(withValue.call(lock), lock).forEach(ReturnedWork::requireSuccess);
                } else {
                    job.run(lock);
                }
            } catch (Throwable error) {
                if (lock.isHeld() && !wasInterrupted(error)) {
                    recordFailure(lock, error);
                }
                throw error;
            }
            if (Thread.interrupted()) {
                throw new InterruptedException("the job was interrupted, so its result is not recorded");
            }
            lock.lease.finish(Map.of("result", "succeeded"));
            return null;
        });
    }

    private static boolean wasInterrupted(Throwable error) {
        return Thread.currentThread().isInterrupted() || withCauses(error).anyMatch(InterruptedException.class::isInstance);
    }

    static Stream<Throwable> withCauses(Throwable error) {
        return Stream.iterate(error, Objects::nonNull, Throwable::getCause).limit(MAX_CAUSES);
    }

    private static void recordFailure(HeldLock lock, Throwable error) {
        // Others can read the history, and the messages of other exceptions may contain secrets.
        String message = withCauses(error).filter(JobException.class::isInstance).findFirst().map(Throwable::getMessage)
                .orElse(error.getClass().getName());
        try {
            lock.lease.finish(Map.of("result", "failed", "message", shortened(message)));
        } catch (PalisadeException notRecorded) {
            error.addSuppressed(notRecorded);
        } catch (InterruptedException notRecorded) {
            error.addSuppressed(notRecorded);
            Thread.currentThread().interrupt();
        }
    }

    static String shortened(String text) {
        ByteBuffer bytes = ByteBuffer.allocate(MAX_MESSAGE_BYTES);
        StandardCharsets.UTF_8.newEncoder().onMalformedInput(CodingErrorAction.REPLACE).encode(CharBuffer.wrap(text), bytes, true);
        return StandardCharsets.UTF_8.decode(bytes.flip()).toString();
    }
}
