import com.zaxxer.hikari.HikariDataSource;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.net.URI;
import java.util.concurrent.Executors;
import java.util.concurrent.locks.LockSupport;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.transaction.support.TransactionTemplate;

public class Notes {
    static final String TABLE = System.getenv("TABLE");
    static final long LINGER_NANOS = 1_000_000 * Long.parseLong(System.getenv("LINGER_MS"));
    static volatile Notes current;

    final HikariDataSource pool = new HikariDataSource();
    final JdbcTemplate jdbc = new JdbcTemplate(pool);
    final TransactionTemplate writing = new TransactionTemplate(new DataSourceTransactionManager(pool));
    final TransactionTemplate reading = new TransactionTemplate(writing.getTransactionManager());

    Notes(URI url) {
        pool.setJdbcUrl("jdbc:postgresql://" + url.getHost() + ":" + url.getPort() + url.getPath());
        pool.setUsername(url.getUserInfo().split(":")[0]);
        pool.setPassword(url.getUserInfo().split(":")[1]);
        reading.setReadOnly(true);
    }

    String write(String key) {
        return writing.execute(status -> {
            jdbc.update("INSERT INTO " + TABLE + " (key) VALUES (?)", key);
            LockSupport.parkNanos(LINGER_NANOS);
            return "ok";
        });
    }

    String read(String key) {
        var rows = reading.execute(status -> jdbc.queryForList("SELECT id, key FROM " + TABLE + " WHERE key = ?", key));
        return rows.isEmpty() ? "missing" : "found";
    }

    static String answer(String verb, String argument) {
        try {
            switch (verb) {
                case "write": return current.write(argument);
                case "read": return current.read(argument);
                case "open": current = new Notes(URI.create(argument)); break;
                default: if (current != null) current.pool.close();
            }
            return "ok";
        } catch (RuntimeException error) {
            Throwable cause = error;
            while (cause.getCause() != null) cause = cause.getCause();
            return ("error " + error.getClass().getSimpleName() + " " + cause.getMessage()).replaceAll("\\s+", " ");
        }
    }

    public static void main(String[] arguments) {
        var threads = Executors.newCachedThreadPool();
        new BufferedReader(new InputStreamReader(System.in)).lines().map(line -> line.split(" "))
            .forEach(words -> threads.execute(() -> System.out.println(words[0] + " " + answer(words[1], words[2]))));
        System.exit(0);
    }
}
