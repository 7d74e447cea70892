import java.util.*;
import java.util.concurrent.*;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.*;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;

/**
 * The load of classic.go: the classic Java client with a producer and a push consumer. Arguments: NAME_SERVER TOPIC.
 * It answers each command on its standard input with a count: "run MILLISECONDS" with the messages that were sent and
 * consumed, and "consumers N" with the consumers that now run.
 */
public class ClassicLoad {
    static final int SENDERS = 32, BODY_BYTES = 1024, MAX_BACKLOG = 2000;
    static final Semaphore backlog = new Semaphore(MAX_BACKLOG);
    static final DefaultMQProducer producer = new DefaultMQProducer("senders");
    static String nameServer, topic;
    static int consumers;

    public static void main(String[] args) {
        nameServer = args[0];
        topic = args[1];
        try (Scanner commands = new Scanner(System.in)) {
            producer.setNamesrvAddr(nameServer);
            producer.setSendMsgTimeout(30_000);
            producer.start();
            startConsumers(1);
            while (commands.hasNext()) {
                boolean isRun = commands.next().equals("run");
                System.out.println("count " + (isRun ? run(commands.nextInt()) : startConsumers(commands.nextInt())));
            }
        } catch (Exception e) {
            e.printStackTrace();
            Runtime.getRuntime().halt(1);
        }
        Runtime.getRuntime().halt(0);
    }

    static long run(int ms) throws Exception {
        long end = System.nanoTime() + ms * 1_000_000L;
        AtomicLong sent = new AtomicLong();
        Callable<Void> sender = () -> {
            while (System.nanoTime() < end) {
                byte[] body = new byte[BODY_BYTES];
                ThreadLocalRandom.current().nextBytes(body);
                reserve(1);
                producer.send(new Message(topic, body));
                sent.incrementAndGet();
            }
            return null;
        };
        ExecutorService senders = Executors.newFixedThreadPool(SENDERS);
        for (Future<Void> result : senders.invokeAll(Collections.nCopies(SENDERS, sender))) result.get();
        senders.shutdown();
        reserve(MAX_BACKLOG); // waits until all messages are consumed
        backlog.release(MAX_BACKLOG);
        return sent.get();
    }

    static void reserve(int messages) throws Exception {
        if (!backlog.tryAcquire(messages, 2, TimeUnit.MINUTES)) throw new TimeoutException("messages are missing");
    }

    static int startConsumers(int total) throws Exception {
        for (; consumers < total; consumers++) {
            DefaultMQPushConsumer consumer = new DefaultMQPushConsumer("workers");
            consumer.setNamesrvAddr(nameServer);
            consumer.setInstanceName("consumer-" + consumers); // each has its own connection, like a separate process
            // By default, a new group can skip the messages that are sent before it has been assigned its queues.
            consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
            consumer.subscribe(topic, "*");
            consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
                backlog.release(messages.size());
                return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
            });
            consumer.start();
        }
        return consumers;
    }
}
