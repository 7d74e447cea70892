package example;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/** Tests Worker and Sender against each other. */
final class WorkerTest extends WithBroker {
    private Program worker;
    private String pid;

    @BeforeEach
    void startWorker() throws Exception {
        worker = work(CasesWorker.class);
        pid = result(send("pid before", "x"));
    }

    @Test
    void bodiesAndResultsArriveUnchanged() throws Exception {
        byte[] bytes = {-1, 0, -61, 10, 10};
        assertArrayEquals(bytes, sender.result(sender.send("cases", "echo", bytes)));

        String large = "€\r\n".repeat(200_000);
        assertEquals("[\"describe €&+\",600000,true]", result(send("describe €&+", large)));
        assertEquals("", result(send("nothing", "x")));
        assertEquals("[100.00,19.90]", result(send("amounts", "x")));
    }

    @Test
    void aResultThatCannotBeEncodedStillEndsTheJob() throws Exception {
        assertNoResult(send("notJson", "x"), "the result is not JSON");
        assertNoResult(send("deep", "x"), "the result is not JSON");
    }

    @Test
    void theResultIsFoundAfterASecondGroupHasBegunToReadTheTopic() throws Exception {
        var job = send("echo", "hello");
        run("leasemq", "group", "create", "audit", "--topic", "cases").awaitExit(0);
        assertEquals("hello", result(job));
    }

    @Test
    void anErrorFailsTheAttemptAndTheProcessGoesOn() throws Exception {
        assertNoResult(send("error", "x"), "AssertionError: attempt 2 xxx");
        assertEquals(pid, result(send("pid after", "x")));
    }

    @Test
    void aCancellationInterruptsTheHandlerAndTheProcessGoesOn() throws Exception {
        var job = send("wait", "x");
        worker.awaitOutput("started " + job.id());
        sender.cancel(job);
        assertNoResult(job, "cancelled");
        assertEquals(pid, result(send("pid after", "x")));
    }

    @Test
    void aHandlerThatReturnsBecauseOfAShutdownDoesNotAckItsJob() throws Exception {
        var job = send("wait", "x");
        worker.awaitOutput("started " + job.id());
        worker.process().destroy();
        assertTrue(worker.awaitExit(0).contains("shut down gracefully"), worker.output());
        work(CasesWorker.class);
        assertEquals("2", result(job));
    }

    private Sender.JobRef send(String uniqueKey, String body) throws Exception {
        return sender.send("cases", uniqueKey, body.getBytes(UTF_8));
    }

    private String result(Sender.JobRef job) throws Exception {
        return new String(sender.result(job), UTF_8);
    }

    private void assertNoResult(Sender.JobRef job, String reason) {
        var e = assertThrows(Sender.ApiException.class, () -> sender.result(job));
        assertEquals(409, e.status);
        assertTrue(e.getMessage().contains(reason), e.getMessage());
    }
}
