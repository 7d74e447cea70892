import java.io.*;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import java.util.stream.*;
import org.apache.rocketmq.client.apis.*;
import org.apache.rocketmq.client.apis.consumer.*;
import org.apache.rocketmq.client.apis.message.*;
import org.apache.rocketmq.client.apis.producer.*;

/** Checks the gateway with the official Java client. run.py starts this program. */
public class Checks {
    static final ClientServiceProvider PROVIDER = ClientServiceProvider.loadService();
    static final Duration LEASE = Duration.ofMinutes(10);
    static final long PATIENCE_MS = 120_000;
    static String endpoint;

    interface Check {
        void run(String topic) throws Exception;
    }

    interface Call {
        void run() throws Exception;
    }

    public static void main(String[] args) throws Exception {
        endpoint = args[0];
        if (args.length > 1) { // the consumer that the check "dead" kills
            SimpleConsumer consumer = consumerOf(args[1], "*");
            while (consumer.receive(1, Duration.ofHours(6)).isEmpty()) {}
            System.out.println("holding");
            System.in.read();
            System.exit(1);
        }
        Map<String, Check> checks = new LinkedHashMap<>(Map.of(
            "exact", Checks::exact, "tags", Checks::tags, "invisible", Checks::invisible, "delay", Checks::delay,
            "fifo", Checks::fifo, "push", Checks::push, "transaction", Checks::transaction));
        checks.putAll(Map.of(
            "fifopush", Checks::fifoPush, "renew", Checks::renew, "dead", Checks::dead, "refusals", Checks::refusals));
        checks.putAll(Map.of("fiforetry", Checks::fifoRetry, "priority", Checks::priority,
            "broken", topic -> loseReply(topic, "break this reply")));
        if (System.getenv("LONG").equals("1")) checks.put("stalled", topic -> loseReply(topic, "stall this reply"));
        List<Callable<Boolean>> tasks = new ArrayList<>();
        checks.forEach((name, check) -> tasks.add(() -> run(name, check)));
        boolean passed = true;
        for (Future<Boolean> result : Executors.newCachedThreadPool().invokeAll(tasks)) {
            passed &= result.get();
        }
        System.exit(passed & run("restart", Checks::restart) ? 0 : 1);
    }

    static boolean run(String name, Check check) {
        try {
            check.run("java-" + name);
            System.out.println("ok " + name);
            return true;
        } catch (Throwable e) {
            System.out.println("FAIL " + name);
            e.printStackTrace(System.out);
            return false;
        }
    }

    static ClientConfigurationBuilder config() {
        return ClientConfiguration.newBuilder().setEndpoints(endpoint).setRequestTimeout(Duration.ofSeconds(30))
            .setCredentialProvider(new StaticSessionCredentialsProvider("KEY", "SECRET"));
    }

    static Producer producerOf(String topic) throws Exception {
        return PROVIDER.newProducerBuilder().setClientConfiguration(config().build()).setTopics(topic)
            .setTransactionChecker(
                m -> number(m) % 2 == 0 ? TransactionResolution.COMMIT : TransactionResolution.ROLLBACK)
            .build();
    }

    static SimpleConsumer consumerOf(String topic, String tags) throws Exception {
        return consumerOf(topic, topic, new FilterExpression(tags));
    }

    static SimpleConsumer consumerOf(String group, String topic, FilterExpression filter) throws Exception {
        return PROVIDER.newSimpleConsumerBuilder().setClientConfiguration(config().build()).setConsumerGroup(group)
            .setAwaitDuration(Duration.ofSeconds(1)).setSubscriptionExpressions(Map.of(topic, filter)).build();
    }

    static void listen(String topic, MessageListener listener) throws Exception {
        listen(config(), topic, listener);
    }

    static void listen(ClientConfigurationBuilder config, String topic, MessageListener listener) throws Exception {
        PROVIDER.newPushConsumerBuilder().setClientConfiguration(config.build()).setConsumerGroup(topic)
            .setSubscriptionExpressions(Map.of(topic, FilterExpression.SUB_ALL)).setMessageListener(listener).build();
    }

    static MessageBuilder message(String topic, int n) {
        return PROVIDER.newMessageBuilder().setTopic(topic).setBody(Integer.toString(n).getBytes());
    }

    static long token(MessageView m) {
        return Long.parseLong(m.getProperties().get("leasemq-fencing-token"));
    }

    static int number(MessageView m) {
        byte[] body = new byte[m.getBody().remaining()];
        m.getBody().get(body);
        return Integer.parseInt(new String(body));
    }

    static List<Integer> numbers(List<MessageView> messages) {
        return messages.stream().map(Checks::number).sorted().toList();
    }

    static List<Integer> range(int from, int to, int step) {
        return IntStream.iterate(from, i -> i < to, i -> i + step).boxed().toList();
    }

    static long now() {
        return System.currentTimeMillis();
    }

    static void expect(boolean condition, String problem) {
        if (!condition) throw new AssertionError(problem);
    }

    static void expectEqual(Object got, Object want) {
        expect(Objects.equals(got, want), "got " + got + ", want " + want);
    }

    static void expectRefusal(String text, Call call) {
        StringWriter trace = new StringWriter();
        try {
            call.run();
        } catch (Exception e) {
            e.printStackTrace(new PrintWriter(trace));
        }
        expect(trace.toString().contains(text), "got [" + trace + "], want an error with " + text);
    }

    static void expectNothing(SimpleConsumer consumer) throws Exception {
        expectEqual(consumer.receive(32, LEASE), List.of());
    }

    static List<MessageView> take(SimpleConsumer consumer, int count, boolean ack) throws Exception {
        List<MessageView> got = new ArrayList<>();
        for (long end = now() + PATIENCE_MS; got.size() < count; ) {
            expect(now() < end, "received " + got.size() + " of " + count + " messages");
            for (MessageView m : consumer.receive(Math.min(32, count - got.size()), LEASE)) {
                got.add(m);
                end = now() + PATIENCE_MS;
                if (ack) consumer.ack(m);
            }
        }
        return got;
    }

    static void exact(String topic) throws Exception {
        try (Producer producer = producerOf(topic); SimpleConsumer consumer = consumerOf(topic, "*")) {
            Map<MessageId, Message> sent = new HashMap<>();
            for (int i = 0; i < 1000; i++) {
                byte[] body = new byte[1 + i];
                new Random(i).nextBytes(body);
                Message m = message(topic, i).setBody(body).setTag("t" + i).setKeys("k" + i, "second")
                    .addProperty("city", "Z\u00fcrich " + i).build();
                sent.put(producer.send(m).getMessageId(), m);
            }
            for (MessageView got : take(consumer, 1000, true)) {
                Message m = sent.remove(got.getMessageId());
                Map<String, String> properties = new HashMap<>(got.getProperties());
                properties.remove("leasemq-fencing-token");
                expectEqual(List.of(got.getBody(), got.getTag(), List.copyOf(got.getKeys()), properties),
                    List.of(m.getBody(), m.getTag(), List.copyOf(m.getKeys()), m.getProperties()));
                expectEqual(got.getDeliveryAttempt(), 1);
            }
            expectNothing(consumer);
        }
    }

    static void tags(String topic) throws Exception {
        Producer producer = producerOf(topic);
        SimpleConsumer consumer = consumerOf(topic, "A");
        for (int i = 0; i < 100; i++) producer.send(message(topic, i).setTag(i % 2 == 0 ? "A" : "B").build());
        expectEqual(numbers(take(consumer, 50, true)), range(0, 100, 2));
        expectNothing(consumer);
        SimpleConsumer wider = consumerOf(topic, "A || B");
        expectRefusal("to widen the filter", () -> wider.receive(1, LEASE));
    }

    static void priority(String topic) throws Exception {
        Producer producer = producerOf(topic);
        SimpleConsumer consumer = consumerOf(topic, "*");
        for (int n : List.of(0, 5, 9)) producer.send(message(topic, n).setPriority(n).build());
        for (int n : List.of(9, 5, 0)) expectEqual(take(consumer, 1, true).get(0).getPriority(), Optional.of(n));
    }

    static void invisible(String topic) throws Exception {
        Producer producer = producerOf(topic);
        SimpleConsumer consumer = consumerOf(topic, "*");
        for (int i = 0; i < 2; i++) producer.send(message(topic, i).build());
        List<MessageView> held = take(consumer, 2, false);
        MessageView shortened = held.get(0), extended = held.get(1);
        for (int i = 0; i < 2; i++) consumer.changeInvisibleDuration(extended, LEASE.multipliedBy(2));
        long began = now();
        consumer.changeInvisibleDuration(shortened, Duration.ofSeconds(3));
        MessageView again = take(consumer, 1, true).get(0);
        expectEqual(List.of(again.getMessageId(), again.getDeliveryAttempt()), List.of(shortened.getMessageId(), 2));
        expect(now() - began > 2900, "the message came again too early");
        expect(token(again) > token(shortened), "the fencing token has not increased");
        expectRefusal("40013", () -> consumer.ack(shortened));
        consumer.ack(extended);
        expectNothing(consumer);
    }

    static void delay(String topic) throws Exception {
        Producer producer = producerOf(topic);
        SimpleConsumer consumer = consumerOf(topic, "*");
        long due = now() + 5000;
        SendReceipt recalled = producer.send(message(topic, -1).setDeliveryTimestamp(due + 3_600_000).build());
        expectEqual(producer.recallMessage(topic, recalled.getRecallHandle()).getMessageId(), recalled.getMessageId());
        for (int i = 0; i < 20; i++) producer.send(message(topic, i).setDeliveryTimestamp(due).build());
        List<MessageView> got = take(consumer, 1, true);
        expect(now() >= due, "a message came early");
        got.addAll(take(consumer, 19, true));
        expectEqual(numbers(got), range(0, 20, 1));
        expectNothing(consumer);
    }

    static void fifo(String topic) throws Exception {
        Producer producer = producerOf(topic);
        SimpleConsumer consumer = consumerOf(topic, "*");
        for (int i = 0; i < 50; i++) producer.send(message(topic, i).setMessageGroup("g" + i % 5).build());
        List<MessageView> first = take(consumer, 5, false);
        expectEqual(numbers(first), range(0, 5, 1));
        expectNothing(consumer);
        for (MessageView m : first) consumer.ack(m);
        Map<String, List<Integer>> rest = take(consumer, 45, true).stream().collect(Collectors.groupingBy(
            m -> m.getMessageGroup().get(), Collectors.mapping(Checks::number, Collectors.toList())));
        for (int g = 0; g < 5; g++) expectEqual(rest.get("g" + g), range(5 + g, 50, 5));
    }

    static void push(String topic) throws Exception {
        Producer producer = producerOf(topic);
        BlockingQueue<MessageView> done = new LinkedBlockingQueue<>();
        listen(topic, m -> {
            if (number(m) % 9 == 0 && m.getDeliveryAttempt() == 1) return ConsumeResult.FAILURE;
            done.add(m);
            return ConsumeResult.SUCCESS;
        });
        for (int i = 0; i < 500; i++) producer.send(message(topic, i).build());
        List<MessageView> got = new ArrayList<>();
        while (got.size() < 500) got.add(Objects.requireNonNull(done.poll(PATIENCE_MS, TimeUnit.MILLISECONDS)));
        expectNothing(consumerOf(topic, "*"));
        done.drainTo(got);
        expectEqual(numbers(got), range(0, 500, 1));
        for (MessageView m : got) expectEqual(m.getDeliveryAttempt(), number(m) % 9 == 0 ? 2 : 1);
    }

    /** A push consumer of an ordered group gets the next message once the failing one is a dead letter. */
    static void fifoPush(String topic) throws Exception {
        Producer producer = producerOf(topic);
        BlockingQueue<Integer> calls = new LinkedBlockingQueue<>();
        listen(topic, m -> {
            calls.add(number(m));
            return number(m) == 1 ? ConsumeResult.FAILURE : ConsumeResult.SUCCESS;
        });
        for (int i = 0; i < 4; i++) producer.send(message(topic, i).setMessageGroup("g").build());
        for (int n : List.of(0, 1, 1, 1, 2, 3)) expectEqual(calls.poll(PATIENCE_MS, TimeUnit.MILLISECONDS), n);
        SimpleConsumer auditor = consumerOf("java-audit", "%DLQ%" + topic, FilterExpression.SUB_ALL);
        for (long end = now() + PATIENCE_MS; ; Thread.sleep(200)) {
            try {
                expectEqual(numbers(take(auditor, 1, true)), List.of(1));
                return;
            } catch (ClientException e) { // the broker has not created the topic yet
                if (now() > end) throw e;
            }
        }
    }

    /** The attempts of a FIFO message follow the group's rules, although together they outlast a lease. */
    static void fifoRetry(String topic) throws Exception {
        Producer producer = producerOf(topic);
        BlockingQueue<List<Integer>> runs = new LinkedBlockingQueue<>();
        listen(topic, m -> {
            runs.add(List.of(number(m), m.getDeliveryAttempt()));
            return number(m) == 0 ? ConsumeResult.FAILURE : ConsumeResult.SUCCESS;
        });
        long began = now();
        for (int i = 0; i < 2; i++) producer.send(message(topic, i).setMessageGroup("g").build());
        for (int i = 1; i <= 5; i++) expectEqual(runs.poll(PATIENCE_MS, TimeUnit.MILLISECONDS), List.of(0, i));
        expectEqual(runs.poll(PATIENCE_MS, TimeUnit.MILLISECONDS), List.of(1, 1));
        expect(now() - began >= 4 * 2000, "the retries did not wait for the back-off");
    }

    /** A message whose reply does not reach a push consumer comes again, and frees its message group. */
    static void loseReply(String topic, String marker) throws Exception {
        Producer producer = producerOf(topic);
        for (int i = 0; i < 2; i++) {
            producer.send(message(topic, i).setMessageGroup("g").addProperty("fault", marker).build());
        }
        BlockingQueue<Integer> runs = new LinkedBlockingQueue<>();
        ClientConfigurationBuilder faulty = config().setEndpoints(System.getenv("FAULTY_ENDPOINT")).enableSsl(false)
            .setRequestTimeout(Duration.ofSeconds(10));
        listen(faulty, topic, m -> {
            runs.add(number(m));
            return ConsumeResult.SUCCESS;
        });
        for (int i = 0; i < 2; i++) expectEqual(runs.poll(PATIENCE_MS, TimeUnit.MILLISECONDS), i);
    }

    static void transaction(String topic) throws Exception {
        Producer producer = producerOf(topic);
        SimpleConsumer consumer = consumerOf(topic, "*");
        for (int i = 11; i >= 0; i--) { // the first two are left to the checker
            Transaction t = producer.beginTransaction();
            producer.send(message(topic, i).build(), t);
            if (i < 10 && i % 2 == 0) t.commit();
            if (i < 10 && i % 2 == 1) t.rollback();
        }
        expectEqual(numbers(take(consumer, 6, true)), range(0, 12, 2));
        expectNothing(consumer);
    }

    /** A job that outlives its invisible duration by renewing it runs once. */
    static void renew(String topic) throws Exception {
        Duration lease = Duration.ofSeconds(20);
        SimpleConsumer worker = consumerOf(topic, "*"), rival = consumerOf(topic, "*");
        producerOf(topic).send(message(topic, 1).build());
        List<MessageView> job = List.of();
        while (job.isEmpty()) job = worker.receive(1, lease);
        for (long end = now() + lease.toMillis() + 3000; now() < end; ) {
            worker.changeInvisibleDuration(job.get(0), lease);
            expectNothing(rival);
        }
        worker.ack(job.get(0));
    }

    /** A consumer that is killed loses a lease of 6 hours. */
    static void dead(String topic) throws Exception {
        producerOf(topic).send(message(topic, 1).build());
        SimpleConsumer heir = consumerOf(topic, "*");
        Process victim = new ProcessBuilder("java", "-Xmx128m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1",
            "-Duser.home=" + System.getProperty("user.home"), "-cp", System.getProperty("java.class.path"),
            System.getProperty("jdk.launcher.sourcefile"), endpoint, topic)
            .redirectError(ProcessBuilder.Redirect.INHERIT).start();
        expect(victim.inputReader().lines().anyMatch("holding"::equals), "the consumer has exited");
        expectNothing(heir);
        victim.destroyForcibly().waitFor();
        long began = now();
        expectEqual(take(heir, 1, true).get(0).getDeliveryAttempt(), 2);
        System.out.println("another consumer had the killed one's message after " + (now() - began) + " ms");
        expect(now() - began < 45_000, "that is more than 45 s");
    }

    static void refusals(String topic) throws Exception {
        SimpleConsumer sql = consumerOf(topic, topic, new FilterExpression("a > 1", FilterExpressionType.SQL92));
        expectRefusal("SQL filters are not supported", () -> sql.receive(1, LEASE));
        ProducerBuilder builder = PROVIDER.newProducerBuilder().setTopics(topic);
        expectRefusal("namespaces are not supported",
            () -> builder.setClientConfiguration(config().setNamespace("n").build()).build());
        SessionCredentialsProvider wrong = new StaticSessionCredentialsProvider("KEY", "WRONG");
        expectRefusal("40100",
            () -> builder.setClientConfiguration(config().setCredentialProvider(wrong).build()).build());
    }

    /** The gateway is killed during sends, while a consumer holds messages and a transaction is open. */
    static void restart(String topic) throws Exception {
        Producer producer = producerOf(topic);
        SimpleConsumer consumer = consumerOf(topic, "*");
        for (int i = 0; i < 10; i++) producer.send(message(topic, i).build());
        List<MessageView> held = take(consumer, 10, false);
        Set<Integer> confirmed = new HashSet<>(), got = new HashSet<>(numbers(held));
        long end = now() + PATIENCE_MS;
        for (int i = 10; System.in.available() == 0 || confirmed.size() < 300; i++) {
            expect(now() < end, "the sends did not resume");
            if (i == 100) {
                producer.send(message(topic, -2).build(), producer.beginTransaction());
                confirmed.add(-2);
                System.out.println("restart");
            }
            try {
                producer.send(message(topic, i).build());
                confirmed.add(i);
            } catch (ClientException | RuntimeException e) {
                // The message may or may not be stored.
            }
            Thread.sleep(10);
        }
        while (!got.containsAll(confirmed)) {
            expect(now() < end + PATIENCE_MS, "confirmed messages are lost");
            try {
                for (int n : numbers(consumer.receive(32, LEASE))) expect(got.add(n), "message " + n + " came twice");
            } catch (ClientException | RuntimeException e) { // the consumer has not reconnected yet
                Thread.sleep(200);
            }
        }
        for (MessageView m : held) consumer.ack(m);
    }
}
