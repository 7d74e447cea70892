package example;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.PrintWriter;
import java.io.StringWriter;
import java.net.UnixDomainSocketAddress;
import java.nio.ByteBuffer;
import java.nio.channels.Channels;
import java.nio.channels.SocketChannel;
import java.util.Base64;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import tools.jackson.core.JacksonException;
import tools.jackson.core.StreamReadConstraints;
import tools.jackson.core.json.JsonFactory;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.SerializationFeature;
import tools.jackson.databind.json.JsonMapper;
import tools.jackson.databind.node.ObjectNode;

/** The worker's side of the protocol of {@code leasemq work --persistent} (docs/reference/work-protocol.md). */
public final class Worker {
    /** Handles one job. Several threads call it at the same time. */
    @FunctionalInterface
    public interface Handler {
        /**
         * Returning acks the job, and throwing fails the attempt. The thread is interrupted if the job has to stop, and
         * the job is then not acked. The process is killed if the handler outlasts that by {@code --kill-after}.
         *
         * @return the job's result, or null. A string or bytes are stored unchanged, and other values as JSON.
         */
        Object handle(Job job) throws Exception;
    }

    /** Thrown by a handler to make the job dead at once, because a retry cannot succeed. */
    public static final class Reject extends RuntimeException {
        private static final long serialVersionUID = 1;

        public Reject(String message) {
            super(message);
        }
    }

    private static final int MAX_ERROR_CHARS = 255;
    private static final int TRACEBACK_PART_CHARS = 4000;

    // A decompressed body can be longer than the strings that Jackson accepts by default.
    private static final JsonFactory FACTORY = JsonFactory.builder()
            .streamReadConstraints(StreamReadConstraints.builder().maxStringLength(Integer.MAX_VALUE).build())
            .build();

    // By default, Jackson would write {} for a result whose fields it cannot see.
    private static final JsonMapper JSON =
            JsonMapper.builder(FACTORY).enable(SerializationFeature.FAIL_ON_EMPTY_BEANS).build();

    private final SocketChannel socket;
    private final Handler handler;
    private final Map<Long, Job> jobs = new ConcurrentHashMap<>();
    private final ExecutorService handlers = Executors.newCachedThreadPool();

    // An interrupt closes a channel that the thread is writing to, so handler threads leave the writes to this thread.
    private final ExecutorService writer = Executors.newSingleThreadExecutor();

    private Worker(SocketChannel socket, Handler handler) {
        this.socket = socket;
        this.handler = handler;
    }

    /**
     * Handles jobs until {@code leasemq work} shuts down gracefully. Halts the JVM if {@code leasemq work} dies.
     *
     * @param subscription the fields of a subscription in the ready line, such as topic, group and concurrency
     */
    public static void run(Map<String, ?> subscription, Handler handler) throws IOException {
        String path = System.getenv("LEASEMQ_WORK_SOCKET");
        if (path == null || System.getenv("LEASEMQ_WORK_PROTOCOL") == null) {
            throw new IllegalStateException("this program is a worker; run it with: leasemq work --persistent -- java ...");
        }
        try (var socket = SocketChannel.open(UnixDomainSocketAddress.of(path))) {
            var worker = new Worker(socket, handler);
            worker.write(JSON.valueToTree(Map.of("type", "ready", "subscriptions", List.of(subscription))));
            worker.readUntilStop();
            worker.handlers.shutdown();
            worker.writer.shutdown();
        }
    }

    private void readUntilStop() {
        try {
            var lines = new BufferedReader(Channels.newReader(socket, UTF_8));
            for (String text = lines.readLine(); text != null; text = lines.readLine()) {
                JsonNode line = JSON.readTree(text);
                switch (line.path("type").asString()) {
                    case "job" -> start(new Job(line));
                    case "cancel" -> {
                        Job job = jobs.get(line.path("job").asLong());
                        if (job != null) {
                            job.cancel();
                        }
                    }
                    case "stop" -> {
                        return;
                    }
                    default -> {} // later versions may add types
                }
            }
        } catch (IOException | RuntimeException | Error e) {
            System.err.println("The connection to leasemq work has failed: " + e);
        }
        Runtime.getRuntime().halt(1); // other workers are about to get the running jobs
    }

    private void start(Job job) {
        jobs.put(job.number, job);
        handlers.execute(job::run);
    }

    /** Queues a line for the thread that writes to the socket. */
    private void write(JsonNode line) {
        ByteBuffer bytes = UTF_8.encode(line + "\n");
        writer.execute(() -> {
            try {
                while (bytes.hasRemaining()) {
                    socket.write(bytes);
                }
            } catch (IOException e) {
                System.err.println("The connection to leasemq work has failed: " + e); // the reader then halts the JVM
            }
        });
    }

    /** One attempt at a job. Its methods do nothing once the handler has finished. */
    public final class Job {
        private final JsonNode line;
        private final long number;

        // The monitor of this object guards these fields.
        private Thread thread;
        private boolean cancelled;
        private boolean finished;

        private Job(JsonNode line) {
            this.line = line;
            this.number = line.path("job").asLong();
        }

        /** Returns the message id, which is the same in every attempt. */
        public String id() {
            return line.path("id").asString();
        }

        /** Returns the number of deliveries, including this one. */
        public int attempt() {
            return line.path("attempt").asInt();
        }

        /** Returns the fencing token, which is higher for each attempt. */
        public long token() {
            return Long.parseLong(line.path("token").asString());
        }

        /** Returns the tag that the sender set, or an empty string. */
        public String tag() {
            return new String(bytes("tag"), UTF_8);
        }

        /** Returns the unique key, which is the same even if the outbox has sent the job twice. */
        public String uniqueKey() {
            return new String(bytes("unique_key"), UTF_8);
        }

        /** Returns the body, decompressed. */
        public byte[] body() {
            return bytes("body");
        }

        /** Appends to the attempt's live output, which holds up to 1 MiB, and restarts {@code --progress-timeout}. */
        public synchronized void emit(String output) {
            if (!finished) { // a line after the outcome would be a protocol error
                write(newLine("output").put("data", output));
            }
        }

        private byte[] bytes(String field) {
            JsonNode base64 = line.get(field + "_base64");
            if (base64 != null) {
                return Base64.getDecoder().decode(base64.asString());
            }
            return line.path(field).asString().getBytes(UTF_8);
        }

        private synchronized void cancel() {
            cancelled = true;
            if (thread != null && !finished) {
                thread.interrupt();
            }
        }

        private synchronized void throwIfCancelled() throws InterruptedException {
            if (cancelled) {
                throw new InterruptedException("the job has to stop");
            }
        }

        /** Calls the handler, and reports exactly one outcome. */
        private void run() {
            synchronized (this) {
                thread = Thread.currentThread();
            }
            ObjectNode outcome;
            try {
                throwIfCancelled();
                Object result = handler.handle(this);
                throwIfCancelled(); // the handler may have returned before its work was complete
                outcome = doneLine(result);
            } catch (Throwable e) { // without an outcome, a job would stay leased after an Error such as a stack overflow
                outcome = errorLine(e);
            }
            synchronized (this) {
                finished = true;
            }
            jobs.remove(number);
            write(outcome);
        }

        private ObjectNode doneLine(Object result) {
            ObjectNode done = newLine("done");
            if (result == null) {
                return done;
            }
            if (result instanceof byte[] bytes) {
                return done.put("result_base64", bytes);
            }
            try {
                // A tree would turn the BigDecimal 100.00 into 1E+2, and could fail later, when the line is written.
                return done.put("result", result instanceof String text ? text : JSON.writeValueAsString(result));
            } catch (JacksonException | StackOverflowError e) { // the work is done, so the job must not run again
                return done.put("result_error", cut("the result is not JSON: " + e.getMessage(), MAX_ERROR_CHARS));
            }
        }

        private ObjectNode errorLine(Throwable e) {
            var trace = new StringWriter();
            e.printStackTrace(new PrintWriter(trace));
            return newLine(e instanceof Reject ? "reject" : "fail")
                    .put("error", cut(e.toString(), MAX_ERROR_CHARS))
                    .put("traceback", cutMiddle(trace.toString()));
        }

        private ObjectNode newLine(String type) {
            return JSON.createObjectNode().put("type", type).put("job", number);
        }
    }

    /** Shortens a stack trace, which begins with the failed call and ends with the root cause. */
    private static String cutMiddle(String trace) {
        int tail = trace.length() - TRACEBACK_PART_CHARS;
        return tail <= TRACEBACK_PART_CHARS ? trace : cut(trace, TRACEBACK_PART_CHARS) + "\n...\n" + trace.substring(tail);
    }

    private static String cut(String text, int maxChars) {
        return text.substring(0, Math.min(text.length(), maxChars));
    }
}
