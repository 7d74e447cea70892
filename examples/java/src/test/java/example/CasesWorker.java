package example;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.math.BigDecimal;
import java.util.List;
import java.util.Map;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.Stream;

/** The worker of WorkerTest. The first word of a job's unique key selects what it does. It runs one job at a time. */
public final class CasesWorker {
    private CasesWorker() {}

    public static void main(String[] args) throws Exception {
        // On a busy machine, a worker that lost its session would change the number of attempts.
        var rules = Map.of("max-failures", 2, "back-off", "none", "session-timeout", "5m");
        Worker.run(Map.of("topic", "cases", "group", "cases", "rules", rules), CasesWorker::handle);
        System.out.println("shut down gracefully");
    }

    private static Object handle(Worker.Job job) {
        return switch (job.uniqueKey().split(" ", 2)[0]) {
            case "pid" -> ProcessHandle.current().pid();
            case "echo" -> job.body();
            case "describe" -> List.of(job.uniqueKey(), new String(job.body(), UTF_8).length(), job.token() > 0);
            case "notJson" -> new Object();
            case "amounts" -> List.of(new BigDecimal("100.00"), new BigDecimal("19.90"));
            case "deep" -> Stream.<Object>iterate(0, List::of).skip(1100).findFirst().orElseThrow();
            case "error" -> throw new AssertionError("attempt " + job.attempt() + " " + "x".repeat(3 << 20));
            case "wait" -> returnWhenInterrupted(job);
            default -> null;
        };
    }

    private static int returnWhenInterrupted(Worker.Job job) {
        System.out.println("started " + job.id());
        while (job.attempt() == 1 && !Thread.currentThread().isInterrupted()) {
            LockSupport.park();
        }
        job.emit("stopped"); // the thread is still interrupted, which must not close the socket
        return job.attempt();
    }
}
