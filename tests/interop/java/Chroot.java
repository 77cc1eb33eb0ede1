import java.lang.reflect.Field;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.imps.EnsembleTracker;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.retry.RetryForever;
import org.apache.zookeeper.ZooKeeper;

/** Two Curator clients share a chroot, and one loses its session. Prints how many of them then hold one mutex. */
public class Chroot {
    static final int TIMEOUT_MS = 40_000;
    static final String CREDENTIALS = System.getProperty("credentials");

    public static void main(String[] arguments) throws Exception {
        String hosts = arguments[0];
        String chroot;
        try (CuratorFramework root = connect(hosts)) {
            chroot = root.create().forPath("/app-" + java.util.UUID.randomUUID());
        }
        try (CuratorFramework steady = connect(hosts + chroot); CuratorFramework expired = connect(hosts + chroot)) {
            new InterProcessMutex(steady, "/mutex").acquire();
            expire(expired, hosts);
            boolean isShared = new InterProcessMutex(expired, "/mutex").acquire(0, TimeUnit.SECONDS);
            System.out.println(isShared ? 2 : 1);
        }
    }

    static CuratorFramework connect(String hosts) throws Exception {
        CuratorFrameworkFactory.Builder builder = CuratorFrameworkFactory.builder()
            .connectString(hosts).sessionTimeoutMs(TIMEOUT_MS).retryPolicy(new RetryForever(100));
        if (CREDENTIALS != null) {
            builder.authorization("digest", CREDENTIALS.getBytes());
        }
        CuratorFramework client = builder.build();
        client.start();
        client.blockUntilConnected();
        awaitEnsembleTracker(client);
        return client;
    }

    /** Waits until Curator has read /zookeeper/config, and its event thread has finished with it. */
    static void awaitEnsembleTracker(CuratorFramework client) throws Exception {
        Field tracker = client.getClass().getDeclaredField("ensembleTracker");
        tracker.setAccessible(true);
        while (((EnsembleTracker) tracker.get(client)).hasOutstanding()) {
            Thread.sleep(20);
        }
        CountDownLatch handled = new CountDownLatch(1);
        client.checkExists().inBackground((ignored, event) -> handled.countDown()).forPath("/");
        handled.await();
    }

    /** Ends the client's session on the server, by closing it through a second connection, and waits for the next session. */
    static void expire(CuratorFramework client, String hosts) throws Exception {
        ZooKeeper first = client.getZookeeperClient().getZooKeeper();
        long session = first.getSessionId();
        byte[] password = first.getSessionPasswd();
        while (first.getState().isAlive()) {  // the client may take its session back before it is closed
            CountDownLatch answered = new CountDownLatch(1);
            ZooKeeper second = new ZooKeeper(hosts, TIMEOUT_MS, event -> answered.countDown(), session, password);
            if (CREDENTIALS != null) {
                second.addAuthInfo("digest", CREDENTIALS.getBytes());
            }
            answered.await();
            second.close();
            Thread.sleep(200);
        }
        client.checkExists().forPath("/");
    }
}
