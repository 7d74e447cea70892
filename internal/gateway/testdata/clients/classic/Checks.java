import static org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus.*;
import static org.apache.rocketmq.client.producer.LocalTransactionState.*;

import java.nio.file.*;
import java.util.*;
import java.util.concurrent.*;
import java.util.function.Predicate;
import java.util.stream.*;
import org.apache.rocketmq.acl.common.*;
import org.apache.rocketmq.client.consumer.*;
import org.apache.rocketmq.client.consumer.listener.*;
import org.apache.rocketmq.client.producer.*;
import org.apache.rocketmq.client.producer.selector.SelectMessageQueueByHash;
import org.apache.rocketmq.common.message.*;

/** Checks the gateway with version 4 or 5 of the classic Java client. run.py starts this program. */
@SuppressWarnings("deprecation")
public class Checks {
    static final long PATIENCE_S = 180;
    static final int TIMEOUT_MS = 30_000;
    static final int READ_QUEUES = 32;
    static final AclClientRPCHook KEY = new AclClientRPCHook(new SessionCredentials("KEY", "SECRET"));
    static String address;
    static DefaultMQProducer producer;

    interface Check {
        void run(String topic) throws Exception;
    }

    interface Call {
        void run() throws Exception;
    }

    public static void main(String[] args) throws Exception {
        address = args[0];
        System.setProperty("rocketmq.client.name", "shared"); // one client instance, as in version 4.7
        producer = start(new DefaultMQProducer("producers", KEY));
        await("a route", Checks::getsRoute);
        Map<String, Check> checks = new LinkedHashMap<>(Map.of(
            "sends", Checks::sends, "fields", Checks::fields, "shared", Checks::shared, "delay", Checks::delay,
            "orderly", Checks::orderly, "transaction", Checks::transaction, "retry", Checks::retry,
            "stuck", Checks::stuck, "traces", Checks::traces, "refusals", Checks::refusals));
        checks.putAll(Map.of(
            "orderlydead", Checks::orderlyDeadLetter, "shutdown", Checks::shutdown, "timeout", Checks::timeout,
            "broadcast", Checks::broadcast, "widen", Checks::widen, "total", Checks::totalOrder,
            "onethread", Checks::oneThread, "threads", Checks::moreThreads, "slow", Checks::slowTransaction));
        List<Callable<Boolean>> tasks = new ArrayList<>();
        checks.forEach((name, check) -> tasks.add(() -> run(name, check)));
        boolean passed = true;
        for (Future<Boolean> result : Executors.newCachedThreadPool().invokeAll(tasks)) passed &= result.get();
        Runtime.getRuntime().halt(passed & run("restart", Checks::restart) ? 0 : 1);
    }

    /** The first TLS handshake of a JVM can take longer than the 3 s that the client allows. */
    static boolean getsRoute() {
        try {
            return !producer.fetchPublishMessageQueues("any").isEmpty();
        } catch (Exception e) {
            System.out.println(e);
            return false;
        }
    }

    static boolean run(String name, Check check) {
        long beganMs = System.currentTimeMillis();
        try {
            check.run(System.getenv("CLIENT") + "-" + name);
            System.out.println("ok " + name + " in " + (System.currentTimeMillis() - beganMs) / 1000 + " s");
            return true;
        } catch (Throwable e) {
            System.out.println("FAIL " + name);
            e.printStackTrace(System.out);
            return false;
        }
    }

    static void sends(String topic) throws Exception {
        Inbox inbox = new Inbox(topic, "*").listen(m -> true);
        Message reused = message(topic, "twice");
        expectEqual(producer.send(reused).getSendStatus(), SendStatus.SEND_OK);
        producer.send(reused);
        CompletableFuture<SendResult> async = new CompletableFuture<>();
        producer.send(message(topic, "async"), new SendCallback() {
            public void onSuccess(SendResult result) {
                async.complete(result);
            }

            public void onException(Throwable e) {
                async.completeExceptionally(e);
            }
        });
        expectEqual(async.get().getSendStatus(), SendStatus.SEND_OK);
        producer.sendOneway(message(topic, "one-way"));
        producer.send(List.of(message(topic, "batch 1"), message(topic, "batch 2")));
        inbox.expectOnly(List.of("twice", "twice", "async", "one-way", "batch 1", "batch 2"));
    }

    static void fields(String topic) throws Exception {
        Inbox inbox = new Inbox(topic, "paid || sent").listen(m -> true);
        producer.send(new Message(topic, "other", "filtered".getBytes()));
        Message sent = new Message(topic, "paid", "order-7 customer-3", 42, new byte[] {0, -1, 2}, true);
        sent.putUserProperty("city", "\u676d\u5dde \"<&>\"");
        String id = producer.send(sent).getMsgId();
        MessageExt got = inbox.take();
        expectEqual(List.of(got.getTopic(), got.getMsgId(), got.getTags(), got.getKeys(), got.getFlag()),
            List.of(topic, id, "paid", "order-7 customer-3", 42));
        expectEqual(got.getUserProperty("city"), sent.getUserProperty("city"));
        expectEqual(Arrays.toString(got.getBody()), "[0, -1, 2]");
        inbox.expectOnly(List.of());
    }

    /** The client compresses a large body. Both a classic and a native consumer get the original. */
    static void shared(String topic) throws Exception {
        Inbox inbox = new Inbox(topic, "*").listen(m -> true);
        String large = "compressed".repeat(100_000);
        producer.send(message(topic, large));
        expect(body(inbox.take()).equals(large), "the classic consumer got another body");
        String got = leasemq("pop", "--topic", topic, "--group", topic + "-native", "--create");
        expect(got.contains(large), "the native consumer got another body");
        leasemq("send", "--topic", topic, "native");
        leasemq("send", "--topic", topic, ""); // RocketMQ has no empty bodies, so clients do not expect one
        inbox.expectOnly(List.of("native", ""));
    }

    static void delay(String topic) throws Exception {
        Inbox inbox = new Inbox(topic, "*").listen(m -> true);
        producer.send(message(topic, "now"));
        inbox.take();
        long dueMs = System.currentTimeMillis() + 5000;
        Message level = message(topic, "level"), exact = message(topic, "exact");
        level.setDelayTimeLevel(19); // see run.py
        MessageAccessor.putProperty(exact, "TIMER_DELIVER_MS", Long.toString(dueMs)); // version 5's setDeliverTimeMs
        producer.send(level);
        producer.send(exact);
        String first = body(inbox.take());
        expect(System.currentTimeMillis() >= dueMs, first + " came early");
        inbox.expectOnly(List.of(first.equals("level") ? "exact" : "level"));
    }

    static void orderly(String topic) throws Exception {
        int keys = 5, count = 200, failsOnce = 17;
        Inbox inbox = new Inbox(topic, "*").listenInOrder(m -> number(m) != failsOnce || m.getReconsumeTimes() > 0);
        List<Integer> want = new ArrayList<>(), got = new ArrayList<>();
        for (int n = 0; n < count; n++) {
            producer.send(message(topic, n), new SelectMessageQueueByHash(), n % keys);
            want.addAll(Collections.nCopies(n == failsOnce ? 2 : 1, n));
        }
        while (got.size() < want.size()) got.add(number(inbox.take()));
        var byKey = Collectors.groupingBy((Integer n) -> n % keys);
        expectEqual(got.stream().collect(byKey), want.stream().collect(byKey));
        inbox.expectOnly(List.of());
    }

    /** An orderly consumer retries by itself. When it gives up, it sends the message to its group's retry topic. */
    static void orderlyDeadLetter(String topic) throws Exception {
        Inbox inbox = new Inbox(topic, "*");
        inbox.consumer.setMaxReconsumeTimes(1);
        inbox.listenInOrder(m -> body(m).equals("next"));
        for (String body : List.of("bad", "next")) {
            producer.send(message(topic, body), new SelectMessageQueueByHash(), "key");
        }
        inbox.expectOnly(List.of("bad", "bad", "next"));
        expectDeadLetter(topic, "bad");
    }

    static void transaction(String topic) throws Exception {
        Inbox inbox = new Inbox(topic, "*").listen(m -> true);
        TransactionMQProducer transactions = new TransactionMQProducer(topic, KEY);
        transactions.setTransactionListener(new TransactionListener() {
            public LocalTransactionState executeLocalTransaction(Message m, Object decision) {
                return (LocalTransactionState) decision;
            }

            public LocalTransactionState checkLocalTransaction(MessageExt m) {
                return Map.of("late commit", COMMIT_MESSAGE, "late rollback", ROLLBACK_MESSAGE)
                    .getOrDefault(body(m), UNKNOW);
            }
        });
        start(transactions);
        transactions.sendMessageInTransaction(message(topic, "rollback"), ROLLBACK_MESSAGE);
        transactions.sendMessageInTransaction(message(topic, "commit"), COMMIT_MESSAGE);
        transactions.sendMessageInTransaction(message(topic, "late rollback"), UNKNOW);
        transactions.sendMessageInTransaction(message(topic, "late commit"), UNKNOW);
        inbox.expectNext(List.of("commit", "late commit"));
        await("the acks", () -> !leasemq("group", "show", topic, "-o", "json").matches("(?s).*\"open\": *[1-9].*"));
        expect(leasemq("group", "show", topic, "-o", "json").matches("(?s).*\"delayed\": *1\\b.*"),
            "only the rollback of the check may still be pending");
        expectEqual(inbox.received.poll(), null);
        inbox.consumer.shutdown();
    }

    static void retry(String topic) throws Exception {
        Inbox inbox = new Inbox(topic, "*");
        inbox.consumer.setMaxReconsumeTimes(1);
        inbox.listen(m -> false);
        String id = producer.send(message(topic, "bad")).getMsgId();
        MessageExt first = inbox.take(), second = inbox.take();
        expectEqual(List.of(first.getReconsumeTimes(), second.getReconsumeTimes()), List.of(0, 1));
        expectEqual(List.of(second.getTopic(), second.getMsgId()), List.of(topic, id));
        expect(token(second) > token(first), "the fencing token has not grown");
        expectDeadLetter(topic, "bad");
        inbox.expectOnly(List.of());
    }

    /** RocketMQ stops a queue 2,000 messages after one that is stuck. */
    static void stuck(String topic) throws Exception {
        CompletableFuture<Boolean> released = new CompletableFuture<>();
        Inbox inbox = new Inbox(topic, "*").listen(m -> !body(m).equals("stuck") || released.join());
        MessageQueue queue = producer.send(message(topic, "stuck")).getMessageQueue();
        inbox.take();
        List<String> bodies = numbers(3000);
        producer.send(bodies.stream().map(body -> message(topic, body)).toList(), queue);
        inbox.expectNext(bodies);
        expect(!isDone(topic), "the stuck message was acked");
        released.complete(true);
        inbox.expectOnly(List.of());
    }

    /** After one to two minutes, the client sends back a message whose listener hangs, and commits its offset. */
    static void timeout(String topic) throws Exception {
        Inbox inbox = new Inbox(topic, "*");
        inbox.consumer.setConsumeTimeout(1);
        inbox.listen(m -> m.getReconsumeTimes() > 0 || new CompletableFuture<Boolean>().join());
        producer.send(message(topic, "hangs"));
        inbox.expectOnly(List.of("hangs", "hangs"));
    }

    /** A consumer that shuts down acks the message that it finishes meanwhile. */
    static void shutdown(String topic) throws Exception {
        Inbox inbox = new Inbox(topic, "*");
        inbox.consumer.setAwaitTerminationMillisWhenShutdown(TIMEOUT_MS);
        inbox.listen(m -> new CompletableFuture<Boolean>().completeOnTimeout(true, 2, TimeUnit.SECONDS).join());
        producer.send(message(topic, "running"));
        inbox.take();
        inbox.consumer.shutdown();
        inbox.expectOnly(List.of());
    }

    static void traces(String topic) throws Exception {
        Inbox inbox = new Inbox(topic, "*").listen(m -> true);
        DefaultMQProducer traced = start(new DefaultMQProducer(topic, KEY, true, null));
        traced.send(message(topic, "traced"));
        traced.send(message("RMQ_SYS_TRACE_TOPIC", "a trace that has surely been sent"));
        inbox.expectOnly(List.of("traced"));
        expect(!leasemq("topic", "list").contains("RMQ_SYS_TRACE_TOPIC"), "traces are stored");
    }

    static void refusals(String topic) throws Exception {
        producer.send(message(topic, "unread"));
        MessageQueue queue = new MessageQueue(topic, "leasemq", 0);
        expectRefusal("fail", () -> producer.request(message(topic, "question"), TIMEOUT_MS));
        expectInLog("request and reply is not supported"); // the client may throw before it has noted the cause
        expectRefusal("mqadmin", () -> producer.earliestMsgStoreTime(queue));

        var stranger = new DefaultMQProducer(topic, new AclClientRPCHook(new SessionCredentials("KEY", "wrong")));
        stranger.setInstanceName("stranger"); // the clients of one instance share their key
        expectRefusal("access key", () -> start(stranger).send(message(topic, "forged")));

        DefaultMQPullConsumer puller = new DefaultMQPullConsumer(topic + "-pull", KEY);
        puller.setNamesrvAddr(address);
        puller.start();
        expectRefusal("pull consumer", () -> puller.pull(queue, "*", 0, 1));
        puller.shutdown();

        Inbox sql = new Inbox(topic + "-filter", topic, "*");
        sql.consumer.setInstanceName("filter"); // the start of a consumer checks all filters of its instance
        sql.consumer.subscribe(topic, MessageSelector.bySql("price > 5"));
        expectRefusal("sql", () -> sql.listen(m -> true));
        sql.consumer.shutdown();
    }

    /** Messages are sent as soon as the consumers have started, which is before they have opened their queues. */
    static void broadcast(String topic) throws Exception {
        producer.send(message(topic, "before the start"));
        List<Inbox> inboxes = List.of(new Inbox(topic, "*"), new Inbox(topic + "-other", topic, "*"));
        for (Inbox inbox : inboxes) { // the package of the enum depends on the version
            inbox.consumer.setMessageModel(inbox.consumer.getMessageModel().valueOf("BROADCASTING"));
            inbox.listen(m -> true);
        }
        // The consumers of all checks share a client, so start() may have skipped its heartbeat.
        for (Inbox inbox : inboxes) {
            var queues = inbox.consumer.getDefaultMQPushConsumerImpl().getRebalanceImpl().getProcessQueueTable();
            await("the consumer's queues", () -> queues.size() == READ_QUEUES);
        }
        List<String> bodies = numbers(100);
        for (String body : bodies) producer.send(message(topic, body));
        for (Inbox inbox : inboxes) {
            inbox.expectNext(bodies);
            inbox.consumer.shutdown();
        }
    }

    static void widen(String topic) throws Exception {
        Inbox old = new Inbox(topic, "A").listen(m -> true);
        producer.send(new Message(topic, "A", "old".getBytes()));
        old.expectOnly(List.of("old"));
        await("the end of the session", () -> !leasemq("group", "show", topic).contains("RocketMQ client"));
        for (String tag : List.of("A", "B")) producer.send(new Message(topic, tag, tag.getBytes()));
        new Inbox(topic, "A || B").listen(m -> true).expectOnly(List.of("A", "B"));
    }

    static void totalOrder(String topic) throws Exception {
        for (String body : numbers(100)) producer.send(message(topic, body));
        Inbox inbox = new Inbox(topic, "*").listenInOrder(m -> true);
        for (String body : numbers(100)) expectEqual(body(inbox.take()), body);
        inbox.expectOnly(List.of());
    }

    /** Two jobs that always fail leave the only thread of an orderly listener to the other keys. */
    static void oneThread(String topic) throws Exception {
        Inbox inbox = new Inbox(topic, "*");
        inbox.consumer.setConsumeThreadMin(1);
        inbox.listenInOrder(m -> number(m) >= 2);
        for (int key = 0; key < 5; key++) {
            producer.send(message(topic, key), new SelectMessageQueueByHash(), key);
            for (int tries = 0; number(inbox.take()) != key; tries++) expect(tries < 60, "blocked: " + key);
        }
        inbox.consumer.shutdown();
    }

    static void moreThreads(String topic) throws Exception {
        CompletableFuture<Boolean> released = new CompletableFuture<>();
        Inbox inbox = new Inbox(topic, "*");
        inbox.consumer.setConsumeThreadMin(2);
        inbox.consumer.setConsumeThreadMax(64);
        inbox.listen(m -> released.join());
        producer.send(message(topic, "first"));
        inbox.take();
        inbox.consumer.updateCorePoolSize(20);
        for (String body : numbers(19)) producer.send(message(topic, body));
        inbox.expectNext(numbers(19));
        released.complete(true);
        inbox.expectOnly(List.of());
    }

    /** The check comes while the local transaction is still running, and finds no row. */
    static void slowTransaction(String topic) throws Exception {
        Inbox inbox = new Inbox(topic, "*").listen(m -> true);
        CompletableFuture<LocalTransactionState> decision = new CompletableFuture<>();
        TransactionMQProducer transactions = new TransactionMQProducer(topic, KEY);
        transactions.setTransactionListener(new TransactionListener() {
            public LocalTransactionState executeLocalTransaction(Message m, Object unused) {
                return decision.join();
            }

            public LocalTransactionState checkLocalTransaction(MessageExt m) {
                decision.completeOnTimeout(COMMIT_MESSAGE, 8, TimeUnit.SECONDS);
                return ROLLBACK_MESSAGE;
            }
        });
        start(transactions).sendMessageInTransaction(message(topic, "slow"), null);
        inbox.expectOnly(List.of("slow"));
    }

    static void restart(String topic) throws Exception {
        Inbox inbox = new Inbox(topic, "*").listen(m -> true);
        producer.send(message(topic, "before"));
        inbox.expectNext(List.of("before"));
        await("the ack", () -> isDone(topic));
        System.out.println("restart");
        System.in.read();
        producer.send(message(topic, "after"));
        inbox.expectOnly(List.of("after"));
    }

    /** A push consumer that records each call of its listener. */
    static class Inbox {
        final BlockingQueue<MessageExt> received = new LinkedBlockingQueue<>();
        final DefaultMQPushConsumer consumer = new DefaultMQPushConsumer(KEY);

        Inbox(String topic, String tags) throws Exception {
            this(topic, topic, tags);
        }

        Inbox(String group, String topic, String tags) throws Exception {
            consumer.setNamesrvAddr(address);
            consumer.setConsumerGroup(group);
            consumer.subscribe(topic, tags);
        }

        Inbox listen(Predicate<MessageExt> succeeds) throws Exception {
            consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
                received.addAll(messages);
                return succeeds.test(messages.get(0)) ? CONSUME_SUCCESS : RECONSUME_LATER;
            });
            consumer.start();
            return this;
        }

        Inbox listenInOrder(Predicate<MessageExt> succeeds) throws Exception {
            consumer.registerMessageListener((MessageListenerOrderly) (messages, context) -> {
                received.addAll(messages);
                return succeeds.test(messages.get(0))
                    ? ConsumeOrderlyStatus.SUCCESS : ConsumeOrderlyStatus.SUSPEND_CURRENT_QUEUE_A_MOMENT;
            });
            consumer.start();
            return this;
        }

        MessageExt take() throws InterruptedException {
            return Objects.requireNonNull(received.poll(PATIENCE_S, TimeUnit.SECONDS), "no message has arrived");
        }

        /** Expects these bodies in any order. */
        void expectNext(List<String> want) throws Exception {
            List<String> got = new ArrayList<>();
            while (got.size() < want.size()) got.add(body(take()));
            expectEqual(got.stream().sorted().toList(), want.stream().sorted().toList());
        }

        /** Expects that the group is done after these bodies, and shuts the consumer down. */
        void expectOnly(List<String> want) throws Exception {
            expectNext(want);
            await("the acks", () -> isDone(consumer.getConsumerGroup()));
            expectEqual(received.poll(), null);
            consumer.shutdown();
        }
    }

    static DefaultMQProducer start(DefaultMQProducer producer) throws Exception {
        producer.setNamesrvAddr(address);
        producer.setSendMsgTimeout(TIMEOUT_MS);
        producer.start();
        return producer;
    }

    static Message message(String topic, Object body) {
        return new Message(topic, body.toString().getBytes());
    }

    static List<String> numbers(int count) {
        return IntStream.range(0, count).mapToObj(Integer::toString).toList();
    }

    static String body(Message m) {
        return new String(m.getBody());
    }

    static int number(Message m) {
        return Integer.parseInt(body(m));
    }

    static long token(Message m) {
        return Long.parseLong(m.getUserProperty("leasemq-fencing-token"));
    }

    static String leasemq(String... args) throws Exception {
        List<String> command = Stream.concat(Stream.of("leasemq"), Stream.of(args)).toList();
        Process process = new ProcessBuilder(command).redirectErrorStream(true).start();
        String output = new String(process.getInputStream().readAllBytes());
        expect(process.waitFor() == 0, output);
        return output;
    }

    static boolean isDone(String group) throws Exception {
        return !leasemq("group", "show", group, "-o", "json").matches("(?s).*\"(open|delayed)\": *[1-9].*");
    }

    static void await(String what, Callable<Boolean> condition) throws Exception {
        for (int i = 0; !condition.call(); i++) {
            expect(i < PATIENCE_S, "timed out waiting for " + what);
            Thread.sleep(1000);
        }
    }

    static void expect(boolean condition, String problem) {
        if (!condition) throw new AssertionError(problem);
    }

    static void expectEqual(Object got, Object want) {
        expect(Objects.equals(got, want), "got " + got + ", want " + want);
    }

    static void expectDeadLetter(String group, String body) throws Exception {
        Inbox reader = new Inbox(group + "-reader", "%DLQ%" + group, "*").listen(m -> true);
        MessageExt dead = reader.take();
        expectEqual(Arrays.asList(body(dead), dead.getProperty("RETRY_TOPIC"), dead.getProperty("ORIGIN_MESSAGE_ID")),
            List.of(body, group, dead.getMsgId()));
        reader.expectOnly(List.of());
    }

    static void expectInLog(String text) throws Exception {
        await("the log line: " + text, () -> Files.readString(Path.of(System.getenv("GATEWAY_LOG"))).contains(text));
    }

    static void expectRefusal(String reason, Call call) {
        String errors = "";
        try {
            call.run();
        } catch (Exception e) {
            for (Throwable cause = e; cause != null; cause = cause.getCause()) errors += cause + "\n";
        }
        expect(errors.toLowerCase().contains(reason), "got [" + errors + "], want an error with " + reason);
    }
}
