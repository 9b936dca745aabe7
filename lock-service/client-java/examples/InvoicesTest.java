import static org.junit.jupiter.api.Assertions.*;

import java.time.Duration;
import org.junit.jupiter.api.Test;
import palisade.client.*;
import palisade.client.testing.*;

class InvoicesTest {
    /** The code under test. */
    static String sendInvoices(PalisadeClient client, Runnable send) throws InterruptedException {
        try (HeldLock lock = client.lock("invoices").timeout(Duration.ZERO).acquire()) {
            send.run();
            lock.check();
            return "sent";
        } catch (LockHeldException error) {
            return "skipped";
        }
    }

    @Test
    void skips_if_somebody_else_holds_the_lock() throws Exception {
        try (var cluster = new FakeCluster()) {
            cluster.hold("invoices");
            assertEquals("skipped", sendInvoices(cluster.client(), () -> fail("must not send")));
        }
    }

    @Test
    void fails_if_the_lock_is_lost() {
        try (var cluster = new FakeCluster()) {
            assertThrows(LockLostException.class, () -> sendInvoices(cluster.client(), () -> cluster.lose("invoices")));
        }
    }

    @Test
    void works_with_a_real_node() throws Exception {
        try (var node = TestNode.start()) {
            assertEquals("sent", sendInvoices(node.client(), () -> {}));
        }
    }
}
