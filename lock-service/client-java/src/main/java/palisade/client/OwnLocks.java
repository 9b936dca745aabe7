package palisade.client;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;

/**
 * The locks that the current thread has acquired and that are still held. Finds out whether the thread would wait for
 * itself.
 *
 * <p>That is certain only for locks that are bound to the thread. After a plain {@code acquire}, the thread may have
 * passed the lock on and begun other work, as a dispatcher or the thread of a pool does.
 */
final class OwnLocks {
    private final Map<Object, List<Map<String, Object>>> boundByName = new HashMap<>();
    private final Map<Object, List<Map<String, Object>>> otherByName = new HashMap<>();
    /** The cluster's reason for not granting the request at once. */
    private final Map<String, Object> refusal;

    OwnLocks(Cluster cluster, Map<String, Object> refusal) {
        this.refusal = refusal;
        for (Lease lease : cluster.renewals.leases) {
            var byName = lease.isBoundToThread ? boundByName : otherByName;
            for (Map<String, Object> lock : lease.locksOfCurrentThread()) {
                byName.computeIfAbsent(lock.get("name"), name -> new ArrayList<>()).add(lock);
            }
        }
    }

    /** Whether the wanted lock is blocked by locks that only this thread can release. */
    boolean isBlocking(Map<String, Object> wanted) {
        return isBlocking(boundByName, wanted);
    }

    /** Whether the wanted lock is blocked by locks that another thread could release. Permits are meant for that. */
    boolean isMaybeBlocking(Map<String, Object> wanted) {
        return !wanted.containsKey("limit") && isBlocking(otherByName, wanted);
    }

    private boolean isBlocking(Map<Object, List<Map<String, Object>>> byName, Map<String, Object> wanted) {
        List<Map<String, Object>> own = byName.get(wanted.get("name"));
        if (own == null) {
            return false;
        }
        Object mode = wanted.get("mode");
        if (mode == null || !mode.equals(own.get(0).get("mode"))) {
            return true;
        }
        if (mode.equals("shared")) {
            // A reader blocks a reader only through a writer that waits between them.
            return "queued".equals(refusal.get("reason")) && wanted.get("name").equals(refusal.get("lock"));
        }
        long permits = own.stream().mapToLong(lock -> Json.number(lock, "permits")).sum();
        return permits + Json.number(wanted, "permits") > Json.number(wanted, "limit");
    }
}
