package palisade.client;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.function.Predicate;

/**
 * The locks that each thread has acquired. Finds out whether the current thread would wait for itself.
 *
 * <p>That is certain only for locks that are bound to the thread. After a plain {@code acquire}, the thread may have
 * passed the lock on and begun other work, as a dispatcher or the thread of a pool does.
 */
final class OwnLocks {
    private record Key(Thread thread, Object name) {}

    /** Every acquire asks, so it must not have to look at all leases. */
    private final Map<Key, Set<Lease>> leases = new HashMap<>();

    synchronized void add(Lease lease) {
        for (Map<String, Object> lock : lease.locks) {
            leases.computeIfAbsent(new Key(lease.acquiringThread, lock.get("name")), _ -> new HashSet<>()).add(lease);
        }
    }

    synchronized void remove(Lease lease) {
        for (Map<String, Object> lock : lease.locks) {
            leases.computeIfPresent(new Key(lease.acquiringThread, lock.get("name")),
                    (_, some) -> some.remove(lease) && some.isEmpty() ? null : some);
        }
    }

    private synchronized List<Lease> leasesOf(Object name) {
        return List.copyOf(leases.getOrDefault(new Key(Thread.currentThread(), name), Set.of()));
    }

    /**
     * Whether the wanted lock is blocked by locks that only this thread can release. {@code hasQueue} tells whether other
     * requests wait for the lock with a given name.
     */
    boolean isBlocking(Map<String, Object> wanted, Predicate<Object> hasQueue) {
        return isBlocking(true, wanted, hasQueue);
    }

    /** Whether the wanted lock is blocked by locks that another thread could release. Permits are meant for that. */
    boolean isMaybeBlocking(Map<String, Object> wanted, Predicate<Object> hasQueue) {
        return !wanted.containsKey("limit") && isBlocking(false, wanted, hasQueue);
    }

    private boolean isBlocking(boolean isBound, Map<String, Object> wanted, Predicate<Object> hasQueue) {
        Object name = wanted.get("name");
        List<Map<String, Object>> own = new ArrayList<>();
        for (Lease lease : leasesOf(name)) {
            if (lease.isBoundToThread == isBound && lease.isUsable()) {
                lease.locks.stream().filter(lock -> name.equals(lock.get("name"))).forEach(own::add);
            }
        }
        if (own.isEmpty()) {
            return false;
        }
        Object mode = wanted.get("mode");
        if (mode == null || !mode.equals(own.get(0).get("mode"))) {
            return true;
        }
        if (mode.equals("shared")) {
            // A reader blocks a reader only through a writer that waits between them.
            return hasQueue.test(name);
        }
        long permits = own.stream().mapToLong(lock -> Json.number(lock, "permits")).sum();
        return permits + Json.number(wanted, "permits") > Json.number(wanted, "limit");
    }
}
