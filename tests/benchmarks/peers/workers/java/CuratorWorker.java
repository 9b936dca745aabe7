import java.util.ArrayList;
import java.util.List;
import java.util.stream.Gatherers;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.api.transaction.CuratorOp;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.framework.recipes.locks.InterProcessSemaphoreV2;
import org.apache.curator.framework.recipes.locks.Lease;
import org.apache.curator.retry.ExponentialBackoffRetry;
import org.apache.curator.utils.ZKPaths;

/** The worker for Curator's recipes on ZooKeeper. */
final class CuratorWorker extends Driver {
    private CuratorFramework client;

    void main() {
        serve();
    }

    @Override
    void open(String endpoints) throws InterruptedException {
        client = CuratorFrameworkFactory.newClient(endpoints, new ExponentialBackoffRetry(100, 3));
        client.start();
        client.blockUntilConnected();
    }

    @Override
    Step cycle(Request request, String name, Step hold) {
        String path = "/" + name.replaceFirst("/$", "");
        InterProcessMutex mutex = new InterProcessMutex(client, path);
        return switch (request.kind()) {
            case "lock" -> () -> {
                mutex.acquire();
                hold.run();
                mutex.release();
            };
            case "semaphore" -> {
                InterProcessSemaphoreV2 semaphore = new InterProcessSemaphoreV2(client, path, request.count());
                yield () -> {
                    try (Lease _ = semaphore.acquire()) {
                        hold.run();
                    }
                };
            }
            case "read" -> () -> request.expect(mutex.getParticipantNodes().size());
            case "list" -> () -> request.expect(client.getChildren().forPath(path).size());
            default -> throw new IllegalArgumentException("unknown kind: " + request.kind());
        };
    }

    /** Creates the nodes that held mutexes have. The names have one parent. */
    @Override
    void fill(List<String> names) throws Exception {
        client.create().creatingParentsIfNeeded().forPath(ZKPaths.getPathAndNode("/" + names.getFirst()).getPath());
        for (List<String> batch : names.stream().gather(Gatherers.windowFixed(500)).toList()) {
            List<CuratorOp> creations = new ArrayList<>();
            for (String name : batch) {
                creations.add(client.transactionOp().create().forPath("/" + name));
                creations.add(client.transactionOp().create().forPath("/" + name + "/lock-0000000000"));
            }
            client.transaction().forOperations(creations);
        }
    }
}
