import static java.util.concurrent.TimeUnit.MILLISECONDS;

import java.util.List;
import org.redisson.Redisson;
import org.redisson.api.RLock;
import org.redisson.api.RedissonClient;
import org.redisson.client.codec.StringCodec;
import org.redisson.config.Config;

/** Tests a lock library with palisade-jepsen. Replace Redisson with your library, here and in pom.xml. */
final class Adapter {
    public static void main(String[] arguments) throws Exception {
        // The type arguments are your library's client and lock. Each lock has its own thread for all its calls.
        var adapter = new LockAdapter<RedissonClient, RLock>();
        // "wait": acquire can block. "auto-renew": the library keeps a lock alive by itself.
        // "shared": a read lock if request.shared(). "permits": a semaphore if request.limit() is not 0.
        adapter.features = List.of("wait");
        adapter.connect = (host, port) -> {
            // Two dozen clients run at once, so each gets few threads and connections.
            var config = new Config().setThreads(1).setNettyThreads(1).setCodec(StringCodec.INSTANCE);
            config.useSingleServer().setAddress("redis://" + host + ":" + port)
                    .setConnectionMinimumIdleSize(1).setRetryAttempts(0);
            return Redisson.create(config);
        };
        // Returns the acquired lock, or null. request.waitMs() can be 0.
        adapter.acquire = (client, request) -> {
            RLock lock = client.getLock(request.name());
            return lock.tryLock(request.waitMs(), request.ttlMs(), MILLISECONDS) ? lock : null;
        };
        adapter.release = lock -> lock.unlock();
        // Optional: whether the library believes that it still holds the lock.
        adapter.isHeld = lock -> lock.isHeldByCurrentThread();
        // Optional: extends the lock. Returns false, or throws, if it could not.
        // adapter.renew = (lock, ttlMs) -> lock.extend(ttlMs);
        // LockAdapter.java also has `server`, `faults` and `fixedTtlMs`.
        adapter.serve(arguments);
    }
}
