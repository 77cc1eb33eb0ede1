import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.SECONDS;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.function.Predicate;
import org.apache.zookeeper.AddWatchMode;
import org.apache.zookeeper.CreateMode;
import org.apache.zookeeper.KeeperException;
import org.apache.zookeeper.WatchedEvent;
import org.apache.zookeeper.Watcher.Event.KeeperState;
import org.apache.zookeeper.ZooDefs.Ids;
import org.apache.zookeeper.ZooKeeper;

/** Uses a secured cluster without credentials, with wrong ones, and with the "user:secret" on its standard input. */
public class SignedIn {
    static final int TIMEOUT_MS = 40_000;
    static final int DEADLINE_S = 100;
    static final BlockingQueue<WatchedEvent> events = new LinkedBlockingQueue<>();

    static ZooKeeper connect(String hosts, String digest) throws Exception {
        events.clear();
        ZooKeeper client = new ZooKeeper(hosts, TIMEOUT_MS, events::add);
        if (digest != null) {
            client.addAuthInfo("digest", digest.getBytes(UTF_8));
        }
        await(event -> event.getState() == KeeperState.SyncConnected);
        return client;
    }

    static WatchedEvent await(Predicate<WatchedEvent> isWanted) throws Exception {
        while (true) {
            WatchedEvent event = events.poll(DEADLINE_S, SECONDS);
            if (event == null) {
                throw new IllegalStateException("the expected event did not arrive");
            }
            if (isWanted.test(event)) {
                return event;
            }
        }
    }

    static String list(ZooKeeper client, String path) throws Exception {
        try {
            return client.getChildren(path, false).toString();
        } catch (KeeperException error) {
            return error.code().toString();
        }
    }

    public static void main(String[] arguments) throws Exception {
        String digest = new BufferedReader(new InputStreamReader(System.in, UTF_8)).readLine();
        try (ZooKeeper client = connect(arguments[0], null)) {
            System.out.println("anonymous " + list(client, "/"));
        }
        try (ZooKeeper client = connect(arguments[0], digest + "x")) {
            System.out.println("wrong " + await(event -> event.getState() == KeeperState.AuthFailed).getState());
        }
        try (ZooKeeper client = connect(arguments[0], digest)) {
            client.addAuthInfo("digest", "application:password".getBytes(UTF_8));
            client.create("/java", null, Ids.CREATOR_ALL_ACL, CreateMode.EPHEMERAL);
            client.addWatch("/java", AddWatchMode.PERSISTENT_RECURSIVE);
            System.out.println("signed in " + list(client, "/java") + " " + list(client, "/"));
            // The test changes the user's grants here. The client reconnects, and sends its credentials and watches again.
            await(event -> event.getState() == KeeperState.Disconnected);
            await(event -> event.getState() == KeeperState.SyncConnected);
            client.setData("/java", null, -1);
            System.out.println("reconnected " + await(event -> event.getPath() != null).getType());
        }
    }
}
