package checks;

import java.util.*;
import java.util.concurrent.*;
import org.apache.rocketmq.spring.annotation.*;
import org.apache.rocketmq.spring.core.*;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.messaging.Message;
import org.springframework.messaging.support.GenericMessage;

/** Checks the gateway with rocketmq-spring-boot-starter. run.py starts this program. */
@EnableAutoConfiguration
public class StarterChecks {
    static final String PAID = "starter-push:paid";
    static final BlockingQueue<String> RECEIVED = new LinkedBlockingQueue<>();
    static final Set<String> FAIL_ONCE = new ConcurrentSkipListSet<>(Set.of("retried", "second"));

    public record Order(int id) {}

    @RocketMQMessageListener(topic = "starter-push", consumerGroup = "starter-push", selectorExpression = "paid")
    public static class Listener implements RocketMQListener<String> {
        public void onMessage(String body) {
            RECEIVED.add(body);
            if (FAIL_ONCE.remove(body)) throw new IllegalStateException("the first attempt fails");
        }
    }

    @RocketMQMessageListener(topic = "starter-keys", consumerGroup = "starter-keys", consumeMode = ConsumeMode.ORDERLY)
    public static class OrderlyListener extends Listener implements RocketMQListener<String> {}

    @RocketMQTransactionListener
    public static class Transactions implements RocketMQLocalTransactionListener {
        public RocketMQLocalTransactionState executeLocalTransaction(Message m, Object decision) {
            return RocketMQLocalTransactionState.valueOf((String) decision);
        }

        public RocketMQLocalTransactionState checkLocalTransaction(Message m) {
            return RocketMQLocalTransactionState.COMMIT;
        }
    }

    public static void main(String[] args) {
        var application = new SpringApplicationBuilder(
            StarterChecks.class, Listener.class, OrderlyListener.class, Transactions.class);
        application.properties("rocketmq.name-server=" + args[0], "rocketmq.producer.group=starter",
            "rocketmq.producer.send-message-timeout=30000", "rocketmq.producer.enable-msg-trace=true",
            "rocketmq.producer.access-key=KEY", "rocketmq.producer.secret-key=SECRET",
            "rocketmq.consumer.access-key=KEY", "rocketmq.consumer.secret-key=SECRET",
            "spring.main.banner-mode=off", "logging.level.root=error");
        try (var context = application.run()) {
            check(context.getBean(RocketMQTemplate.class));
        } catch (Throwable e) {
            e.printStackTrace(System.out);
            System.exit(1);
        }
        System.exit(0);
    }

    static void check(RocketMQTemplate template) throws Exception {
        template.syncSend("starter-push:other", "filtered");
        template.convertAndSend(PAID, new Order(7));
        expect("tags", "{\"id\":7}");

        template.syncSend(PAID, List.of(new GenericMessage<>("batched"), new GenericMessage<>("batched")));
        expect("batch", "batched", "batched");

        template.sendOneWay(PAID, "retried");
        expect("retry", "retried", "retried");

        for (String body : List.of("first", "second", "third")) template.syncSendOrderly("starter-keys", body, "key");
        expect("orderly", "first", "second", "second", "third");

        long dueMs = System.currentTimeMillis() + 2000;
        template.syncSendDelayTimeSeconds(PAID, "delayed", 2);
        template.syncSendDelayTimeMills(PAID, "delayed", 2000);
        template.syncSendDeliverTimeMills(PAID, "delayed", dueMs);
        expect("first delay", "delayed");
        if (System.currentTimeMillis() < dueMs) throw new AssertionError("a delayed message came early");
        expect("other delays", "delayed", "delayed");

        for (String decision : List.of("ROLLBACK", "COMMIT", "UNKNOWN")) {
            template.sendMessageInTransaction(PAID, new GenericMessage<>(decision), decision);
        }
        expect("transaction", "COMMIT", "UNKNOWN");
    }

    static void expect(String check, String... wanted) throws InterruptedException {
        for (String want : wanted) {
            String got = RECEIVED.poll(90, TimeUnit.SECONDS);
            if (!want.equals(got)) throw new AssertionError(check + ": got " + got + ", want " + want);
        }
        System.out.println("ok " + check);
    }
}
