package palisade.shedlock;

import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.time.Duration;
import net.javacrumbs.shedlock.core.LockProvider;
import net.javacrumbs.shedlock.test.support.AbstractLockProviderIntegrationTest;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import palisade.client.PalisadeClient;
import palisade.client.testing.TestNode;

/** Runs the tests that ShedLock has for all its providers, against a real node. */
@Timeout(600)
class ShedLockContractTest extends AbstractLockProviderIntegrationTest {
    private static final Duration PATIENCE = Duration.ofMinutes(1);

    private static TestNode node;
    private static PalisadeClient client;

    @BeforeAll
    static void start() throws Exception {
        node = TestNode.start();
        client = node.client(options -> options.timeout(PATIENCE));
    }

    @AfterAll
    static void stop() {
        node.close();
    }

    @Override
    protected LockProvider getLockProvider() {
        return new PalisadeLockProvider(client);
    }

    @Override
    protected void assertLocked(String name) {
        assertEquals(1, assertDoesNotThrow(() -> client.holders(name)).size());
    }

    @Override
    protected void assertUnlocked(String name) {
        assertEquals(0, assertDoesNotThrow(() -> client.holders(name)).size());
    }

    /**
     * The deliberate difference: the original sleeps through {@code lockAtMostFor}, and expects a free lock right away.
     * This provider interrupts the thread, and gives it the stop time.
     */
    @Test
    @Override
    public void shouldTimeout() throws InterruptedException {
        getLockProvider().lock(lockConfig(LOCK_NAME1, Duration.ofMillis(50), Duration.ZERO)).orElseThrow();
        assertThrows(InterruptedException.class, () -> Thread.sleep(PATIENCE.toMillis()));
        client.lock(LOCK_NAME1).timeout(PATIENCE).acquire().close();
        getLockProvider().lock(lockConfig(LOCK_NAME1)).orElseThrow().unlock();
    }
}
