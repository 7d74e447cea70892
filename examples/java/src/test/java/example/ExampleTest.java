package example;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.math.BigDecimal;
import java.sql.DriverManager;
import java.util.Map;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;

/** Runs the example's three programs as the README says. */
final class ExampleTest extends WithBroker {
    @Test
    void sendPrintsTheResultOrTheErrorOfADeadJob() throws Exception {
        work(Shout.class);
        assertEquals("HELLO FROM JAVA\n", runJava(Send.class, "hello", "from", "java").awaitExit(0));
        String output = runJava(Send.class, " ").awaitExit(1);
        assertTrue(output.contains("the text has no words"), output);
    }

    @Test
    @EnabledIfEnvironmentVariable(named = "TEST_POSTGRES_URL", matches = "postgres://.+")
    void saveSendsAJobOnlyIfItsTransactionCommits() throws Exception {
        String database = System.getenv("TEST_POSTGRES_URL");
        String jdbcUrl = database.replaceFirst("^postgres:", "jdbc:postgresql:");
        environment.put("LEASEMQ_DATABASE_URL", database);
        environment.put("JDBC_URL", jdbcUrl);
        try (var connection = DriverManager.getConnection(jdbcUrl); var statement = connection.createStatement()) {
            statement.execute(run("leasemq", "outbox", "schema", "--database", "postgres").awaitExit(0));
            statement.execute("CREATE TABLE texts (body text PRIMARY KEY)");
            runJava(Save.class, "a \"quoted\" text").awaitExit(0);
            assertTrue(runJava(Save.class, "a \"quoted\" text").awaitExit(1).contains("duplicate key"));
            try (var rows = statement.executeQuery("SELECT id FROM leasemq_outbox")) {
                assertTrue(rows.next());
                assertFalse(rows.next(), "the transaction that failed has left a job");
            }
            Outbox.add(connection, "texts", Map.of("body", "some bytes".getBytes(UTF_8)));
            Outbox.add(connection, "texts", Map.of("body", Map.of("total", new BigDecimal("100.00"))));
        }
        run("leasemq", "outbox", "relay");
        Program worker = work(Shout.class);
        worker.awaitOutput("A \"QUOTED\" TEXT");
        assertEquals("SOME BYTES", worker.awaitOutput("job \\S+: ([A-Z0-9= ]+)\n"));
        assertEquals("100.00", worker.awaitOutput("\"TOTAL\":(.+)}"));
    }
}
