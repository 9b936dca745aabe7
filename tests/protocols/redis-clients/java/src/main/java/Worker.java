import java.net.URI;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.time.Duration;
import java.time.Instant;
import java.util.Optional;
import java.util.concurrent.Callable;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.Lock;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.provider.redis.spring.RedisLockProvider;
import org.springframework.beans.factory.InitializingBean;
import org.springframework.data.redis.connection.RedisConnectionFactory;
import org.springframework.data.redis.connection.RedisStandaloneConfiguration;
import org.springframework.data.redis.connection.jedis.JedisConnectionFactory;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.integration.redis.util.RedisLockRegistry;

/**
 * A worker for contention.py: {@code Worker jedis|lettuce SPIN_LOCK|PUB_SUB_LOCK|shedlock|shedlock-safe URL}. With a
 * further argument, it instead tries the lock once for each byte of its input, and exits at any error.
 */
public class Worker {
    private static final Duration TTL = Duration.ofSeconds(Long.parseLong(System.getenv("TTL")));

    public static void main(String[] arguments) throws Exception {
        Thread.currentThread().setUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            System.exit(1);
        });
        URI url = URI.create(arguments[2]);
        var server = new RedisStandaloneConfiguration(url.getHost(), url.getPort());
        RedisConnectionFactory connections =
                arguments[0].equals("jedis") ? new JedisConnectionFactory(server) : new LettuceConnectionFactory(server);
        ((InitializingBean) connections).afterPropertiesSet();
        var tryLock = arguments[1].startsWith("shedlock")
                ? shedLock(connections, arguments[1].endsWith("safe")) : registry(connections, arguments[1]);
        if (arguments.length == 3) {
            compete(tryLock);
        }
        while (System.in.read() >= 0) {
            Optional<Runnable> unlock = tryLock.call();
            unlock.ifPresent(Runnable::run);
            System.out.println(unlock.isPresent() ? "acquired" : "busy");
        }
        System.exit(0);
    }

    private static Callable<Optional<Runnable>> shedLock(RedisConnectionFactory connections, boolean isSafe) {
        var provider = new RedisLockProvider.Builder(connections).safeUpdate(isSafe).build();
        AtomicInteger attempts = new AtomicInteger();
        return () -> {
            // A release deletes the key, or shortens its TTL if lockAtLeastFor is not over.
            Duration atLeast = Duration.ofMillis(attempts.getAndIncrement() % 2 * 300);
            return provider.lock(new LockConfiguration(Instant.now(), "job", TTL, atLeast)).map(lock -> lock::unlock);
        };
    }

    private static Callable<Optional<Runnable>> registry(RedisConnectionFactory connections, String type) {
        var registry = new RedisLockRegistry(connections, "locks", TTL.toMillis());
        registry.setRedisLockType(RedisLockRegistry.RedisLockType.valueOf(type));
        Lock lock = registry.obtain("job");
        Runnable renewAndUnlock = () -> {
            try {
                registry.renewLock("job");
            } finally {
                lock.unlock();
            }
        };
        return () -> lock.tryLock(1, TimeUnit.SECONDS) ? Optional.of(renewAndUnlock) : Optional.empty();
    }

    private static void compete(Callable<Optional<Runnable>> tryLock) throws Exception {
        while (true) {
            double asked = now();
            try {
                Optional<Runnable> unlock = tryLock.call();
                if (unlock.isPresent()) {
                    double began = now();
                    Thread.sleep(20);
                    String hold = ProcessHandle.current().pid() + " " + asked + " " + began + " " + now() + "\n";
                    Files.writeString(Path.of(System.getenv("HOLDS")), hold, StandardOpenOption.APPEND);
                    unlock.get().run();
                }
            } catch (RuntimeException error) {
                System.err.println(error + ", caused by " + error.getCause());
            }
            Thread.sleep(ThreadLocalRandom.current().nextInt(50));
        }
    }

    private static double now() {
        return System.nanoTime() / 1e9;
    }
}
