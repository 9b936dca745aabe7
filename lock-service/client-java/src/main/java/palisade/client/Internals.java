package palisade.client;

import java.util.Map;

/**
 * What the package {@code palisade.client.testing} needs from this package. Programs must not use this class.
 *
 * @hidden
 */
public final class Internals {
    private Internals() {}

    public static Map<String, Object> readJson(String text) {
        return Json.readObject(text);
    }

    public static String writeJson(Map<String, Object> object) {
        return Json.write(object);
    }

    public static String leaseId(String secret) {
        return Lease.idOf(secret);
    }

    /** Renews the lease with this secret in the calling thread, if the client has it. */
    public static void renewNow(PalisadeClient client, String secret) {
        try {
            client.cluster.renewals.renewNow(secret);
        } catch (InterruptedException error) {
            Thread.currentThread().interrupt();
            throw new IllegalStateException("the thread was interrupted before the lock was lost", error);
        }
    }
}
