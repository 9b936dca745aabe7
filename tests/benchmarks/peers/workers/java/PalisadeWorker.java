import java.util.UUID;
import palisade.client.HeldLock;
import palisade.client.LockRequest;
import palisade.client.PalisadeClient;

/** The worker for Palisade's Java client. */
final class PalisadeWorker extends Driver {
    private PalisadeClient client;

    void main() {
        serve();
    }

    @Override
    void open(String endpoints) {
        client = PalisadeClient.of(endpoints);
    }

    @Override
    Step cycle(Request request, String name, Step hold) {
        return switch (request.kind()) {
            case "lock" -> () -> runUnder(client.lock(name), hold);
            case "semaphore" -> () -> runUnder(client.lock(name).permits(1, request.count()), hold);
            case "read" -> () -> request.expect(client.holders(name).size());
            case "once" -> () -> {
                if (!client.lock(name).once(UUID.randomUUID().toString(), lock -> { hold.run(); })) {
                    throw new IllegalStateException("a new run was skipped");
                }
            };
            default -> throw new IllegalArgumentException("unknown kind: " + request.kind());
        };
    }

    private static void runUnder(LockRequest lock, Step hold) throws Exception {
        try (HeldLock _ = lock.acquire()) {
            hold.run();
        }
    }
}
