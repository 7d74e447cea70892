import java.io.*;
import java.util.*;
import java.util.concurrent.*;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.*;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.selector.SelectMessageQueueByHash;
import org.apache.rocketmq.common.message.*;

/**
 * The producer and the consumers of scenarios.py, with the client's default settings. Arguments: NAME_SERVERS NAME.
 * The producer sends each line that appears in the file "jobs". All processes append to the file "events".
 */
public class Service {
    static final int SENDERS = 32, IDLE_CONSUMERS = 100;
    static final Job NO_JOB = new Job(0, "", 0, 0, 0, 0);
    static String name;
    static FileOutputStream events;

    record Job(int number, String topic, int key, int durationMs, int delayLevel, int failures) {
        static Job parse(String line) {
            String[] f = line.split(" ");
            return new Job(Integer.parseInt(f[0]), f[1], Integer.parseInt(f[2]), Integer.parseInt(f[3]),
                Integer.parseInt(f[4]), Integer.parseInt(f[5]));
        }
    }

    public static void main(String[] args) throws Exception {
        name = args[1];
        events = new FileOutputStream("events", true);
        if (name.equals("producer")) {
            produce(args[0]);
        } else if (name.startsWith("broadcast")) {
            startBroadcasting(args[0], "broadcast");
            log("started", NO_JOB);
        } else if (name.equals("idle")) {
            for (int i = 0; i < IDLE_CONSUMERS; i++) startBroadcasting(args[0], "idle-" + i);
            log("started", NO_JOB);
        } else {
            for (String topic : List.of("concurrent", "orderly")) {
                while (!startConsumer(args[0], topic)) sleep(500);
            }
        }
    }

    static void produce(String nameServers) throws Exception {
        DefaultMQProducer producer = new DefaultMQProducer(name);
        producer.setNamesrvAddr(nameServers);
        producer.start();
        Map<Integer, Executor> senders = new HashMap<>();
        InputStream jobs = new BufferedInputStream(new FileInputStream("jobs"));
        while (true) {
            String line = awaitLine(jobs);
            senders.computeIfAbsent(Job.parse(line).key % SENDERS, i -> Executors.newSingleThreadExecutor())
                .execute(() -> send(producer, line));
        }
    }

    static String awaitLine(InputStream file) throws IOException {
        StringBuilder line = new StringBuilder();
        for (int c; (c = file.read()) != '\n'; ) {
            if (c < 0) sleep(20);
            else line.append((char) c);
        }
        return line.toString();
    }

    static void send(DefaultMQProducer producer, String line) {
        Job job = Job.parse(line);
        while (true) {
            Message message = new Message(job.topic, line.getBytes());
            if (job.delayLevel > 0) message.setDelayTimeLevel(job.delayLevel);
            log("sending", job);
            try {
                if (job.topic.equals("orderly")) producer.send(message, new SelectMessageQueueByHash(), job.key);
                else producer.send(message);
                log("sent", job);
                return;
            } catch (Exception e) {
                System.out.println(e);
                sleep(500);
            }
        }
    }

    /** Returns false if the name server does not answer, for example because it is killed at that moment. */
    static boolean startConsumer(String nameServers, String topic) throws Exception {
        var consumer = new DefaultMQPushConsumer(topic);
        if (topic.equals("orderly")) {
            consumer.registerMessageListener((MessageListenerOrderly) (messages, context) -> run(messages.get(0))
                ? ConsumeOrderlyStatus.SUCCESS : ConsumeOrderlyStatus.SUSPEND_CURRENT_QUEUE_A_MOMENT);
        } else {
            consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> run(messages.get(0))
                ? ConsumeConcurrentlyStatus.CONSUME_SUCCESS : ConsumeConcurrentlyStatus.RECONSUME_LATER);
        }
        consumer.setNamesrvAddr(nameServers);
        consumer.subscribe(topic, "*");
        try {
            consumer.start();
            return true;
        } catch (IllegalStateException e) {
            System.out.println(e);
            consumer.shutdown();
            return false;
        }
    }

    @SuppressWarnings("static") // the package of the enum depends on the version
    static void startBroadcasting(String nameServers, String topic) throws Exception {
        var consumer = new DefaultMQPushConsumer(topic);
        consumer.setInstanceName(topic);
        consumer.setMessageModel(consumer.getMessageModel().valueOf("BROADCASTING"));
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            run(messages.get(0));
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.setNamesrvAddr(nameServers);
        consumer.subscribe(topic, "*");
        consumer.start();
    }

    static boolean run(MessageExt message) {
        Job job = Job.parse(new String(message.getBody()));
        if (message.getReconsumeTimes() < job.failures) return false;
        log("began", job);
        sleep(job.durationMs);
        log("finished", job);
        return true;
    }

    /** One write appends the whole line, so the file has the events of all processes in their true order. */
    static void log(String event, Job job) {
        try {
            events.write((event + " " + job.number + " " + name + " " + System.currentTimeMillis() + "\n").getBytes());
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        }
    }

    static void sleep(int ms) {
        try {
            Thread.sleep(ms);
        } catch (InterruptedException e) {
            throw new IllegalStateException(e);
        }
    }
}
