package palisade.client;

import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Collections;
import java.util.Deque;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;

/** Finds the {@link ReturnedWork} in the result of a function, and keeps the lock while any of it runs. */
final class ResultCheck {
    private ResultCheck() {}

    /**
     * Returns the work in {@code result} if all of it has finished. Otherwise waits until nothing runs any more, and throws.
     * If the wait fails, asks the work to stop, and lets the lease expire.
     *
     * @throws IllegalArgumentException if some of the work was unfinished
     * @throws LockLostException if the lock is lost during the wait
     */
    static List<ReturnedWork> requireFinished(Object result, HeldLock lock) throws InterruptedException {
        List<ReturnedWork> parts = List.of();
        ReturnedWork unfinished = null;
        try {
            // A future can finish after the search, and its result can be further work.
            for (List<ReturnedWork> found = findIn(result); found.size() > parts.size(); found = findIn(result)) {
                parts = found;
                unfinished = unfinished != null ? unfinished : warnOfUnfinished(parts, lock);
                awaitAll(parts, lock);
            }
        } catch (InterruptedException | RuntimeException | Error error) { // The program's streams and futures can throw anything.
            lock.lease.abandon();
            findIn(result).forEach(ReturnedWork::stop);
            throw error;
        }
        if (unfinished == null) {
            return parts;
        }
        // The caller never gets the futures, so it could not learn of their errors.
        Throwable failure = parts.stream().map(ReturnedWork::failure).filter(Objects::nonNull).findFirst().orElse(null);
        throw new IllegalArgumentException(lock.lease.names() + ": the work has returned " + unfinished.advice(), failure);
    }

    /** Returns the first unfinished part, or null. Warns at once, because the part may never end. */
    private static ReturnedWork warnOfUnfinished(List<ReturnedWork> parts, HeldLock lock) {
        ReturnedWork unfinished = parts.stream().filter(part -> !part.isFinished()).findFirst().orElse(null);
        if (unfinished != null) {
            lock.lease.warn("the work has returned " + unfinished.advice() + ". The lock stays held until it has ended");
        }
        return unfinished;
    }

    private static void awaitAll(List<ReturnedWork> parts, HeldLock lock) throws InterruptedException {
        parts.forEach(ReturnedWork::cancelIfIdle);
        for (ReturnedWork part : parts) {
            while (!part.isFinished() && !part.awaitEnd()) {
                lock.check();
                part.cancelIfIdle();
            }
        }
    }

    /** Looks into arrays, the results of futures, and the JDK's own containers. Those of other libraries may load lazily. */
    private static List<ReturnedWork> findIn(Object result) {
        List<ReturnedWork> parts = new ArrayList<>();
        Set<Object> seen = Collections.newSetFromMap(new IdentityHashMap<>());
        Deque<Object[]> pending = new ArrayDeque<>();
        pending.add(new Object[] {result});
        while (!pending.isEmpty()) {
            for (Object value : pending.remove()) {
                ReturnedWork part = ReturnedWork.of(value);
                Object[] content = part instanceof ReturnedWork.OfFuture future ? future.content() : contentOf(value);
                if ((part != null || content != null) && seen.add(value)) {
                    Optional.ofNullable(part).ifPresent(parts::add);
                    Optional.ofNullable(content).ifPresent(pending::add);
                }
            }
        }
        return parts;
    }

    private static Object[] contentOf(Object value) {
        return switch (value) {
            case Object[] array -> array;
            case Optional<?> optional -> optional.stream().toArray();
            case Collection<?> collection when isBuiltIn(value) -> collection.toArray();
            case Map<?, ?> map when isBuiltIn(value) -> new Object[] {map.keySet().toArray(), map.values().toArray()};
            case Map.Entry<?, ?> entry when isBuiltIn(value) -> new Object[] {entry.getKey(), entry.getValue()};
            case null, default -> null;
        };
    }

    private static boolean isBuiltIn(Object value) {
        return value.getClass().getModule() == Object.class.getModule();
    }
}
