import java.io.BufferedReader;
import java.io.InputStreamReader;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FsShell;
import org.apache.hadoop.util.ToolRunner;

/** `hdfs dfs` for each line of the input, whose words are parted by tabs. Zero bytes end each output and each exit code. */
public class Commands {
    public static void main(String[] none) throws Exception {
        BufferedReader lines = new BufferedReader(new InputStreamReader(System.in, "UTF-8"));
        for (String line; (line = lines.readLine()) != null; ) {
            int code = ToolRunner.run(new Configuration(), new FsShell(), line.split("\t"));
            System.out.print("\0" + (code & 255) + "\0");
            System.err.print("\0");
        }
        System.out.flush();
        System.exit(0);
    }
}
