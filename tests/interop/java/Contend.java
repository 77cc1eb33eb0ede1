import java.util.Scanner;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.locks.InterProcessLock;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.framework.recipes.locks.InterProcessReadWriteLock;
import org.apache.curator.retry.RetryForever;

/** Takes Curator's locks as its input says, in the way of contend_with_kazoo.py. */
public class Contend {
    public static void main(String[] arguments) throws Exception {
        CuratorFramework client = CuratorFrameworkFactory.newClient(arguments[0], 4000, 4000, new RetryForever(100));
        client.start();
        InterProcessLock lock = null;
        for (Scanner input = new Scanner(System.in); input.hasNext(); ) {
            String verb = input.next();
            String path = input.next();
            if (verb.equals("release")) {
                lock.release();
            } else {
                InterProcessReadWriteLock both = new InterProcessReadWriteLock(client, path);
                lock = switch (verb) {
                    case "read" -> both.readLock();
                    case "write" -> both.writeLock();
                    default -> new InterProcessMutex(client, path);
                };
                lock.acquire();
            }
            System.out.println(System.currentTimeMillis());
        }
    }
}
