package checks;

import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import org.apache.rocketmq.client.annotation.*;
import org.apache.rocketmq.client.apis.consumer.ConsumeResult;
import org.apache.rocketmq.client.apis.message.MessageView;
import org.apache.rocketmq.client.apis.producer.TransactionResolution;
import org.apache.rocketmq.client.core.*;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.builder.SpringApplicationBuilder;

/** Checks the gateway with RocketMQ's Spring Boot starter for version 5. run.py starts this program. */
@EnableAutoConfiguration
public class SpringChecks {
    static final long PATIENCE_S = 120;
    static final BlockingQueue<String> PUSHED = new LinkedBlockingQueue<>();
    static final BlockingQueue<String> ORDERED = new LinkedBlockingQueue<>();

    public record Order(int id) {}

    @RocketMQMessageListener(topic = "spring-push", consumerGroup = "spring-push", tag = "paid || sent", requestTimeout = 30)
    public static class Listener implements RocketMQListener {
        @Override
        public ConsumeResult consume(MessageView m) {
            PUSHED.add(body(m) + " " + m.getDeliveryAttempt());
            return body(m).equals("fail once") && m.getDeliveryAttempt() == 1 ? ConsumeResult.FAILURE : ConsumeResult.SUCCESS;
        }
    }

    @RocketMQMessageListener(topic = "spring-fifo", consumerGroup = "spring-fifo", tag = "*", requestTimeout = 30)
    public static class FifoListener implements RocketMQListener {
        @Override
        public ConsumeResult consume(MessageView m) {
            ORDERED.add(body(m));
            return body(m).equals("2") && m.getDeliveryAttempt() == 1 ? ConsumeResult.FAILURE : ConsumeResult.SUCCESS;
        }
    }

    @RocketMQTransactionListener
    public static class Checker implements RocketMQTransactionChecker {
        @Override
        public TransactionResolution check(MessageView m) {
            return body(m).equals("undecided") ? TransactionResolution.COMMIT : TransactionResolution.UNKNOWN;
        }
    }

    public static void main(String[] args) {
        Map<String, Object> properties = new HashMap<>(Map.of(
            "rocketmq.producer.topic", "spring-push",
            "rocketmq.simple-consumer.topic", "spring-simple",
            "rocketmq.simple-consumer.consumer-group", "spring-simple",
            "rocketmq.simple-consumer.tag", "*",
            "rocketmq.simple-consumer.await-duration", 1,
            "spring.main.banner-mode", "off",
            "logging.level.root", "error"));
        for (String role : List.of("producer", "simple-consumer", "push-consumer")) {
            Map.of("endpoints", args[0], "access-key", "KEY", "secret-key", "SECRET", "request-timeout", "30")
                .forEach((name, value) -> properties.put("rocketmq." + role + "." + name, value));
        }
        var application = new SpringApplicationBuilder(SpringChecks.class, Listener.class, FifoListener.class, Checker.class);
        try (var context = application.properties(properties).run()) {
            var template = context.getBean(RocketMQClientTemplate.class);
            push(template);
            fifo(template);
            delay(template);
            transaction(template);
            simple(template);
        } catch (Throwable e) {
            e.printStackTrace(System.out);
            System.exit(1);
        }
        System.exit(0);
    }

    static void push(RocketMQClientTemplate template) throws Exception {
        template.syncSendNormalMessage("spring-push:other", "filtered");
        template.syncSendNormalMessage("spring-push:paid", new Order(7));
        expect(PUSHED, "{\"id\":7} 1");
        template.asyncSendNormalMessage("spring-push:sent", "fail once", null).get();
        expect(PUSHED, "fail once 1", "fail once 2");
        System.out.println("ok push");
    }

    static void fifo(RocketMQClientTemplate template) throws Exception {
        for (String body : List.of("1", "2", "3")) template.syncSendFifoMessage("spring-fifo", body, "customer");
        expect(ORDERED, "1", "2", "2", "3");
        System.out.println("ok fifo");
    }

    static void delay(RocketMQClientTemplate template) throws Exception {
        long dueMs = System.currentTimeMillis() + 2000;
        template.syncSendDelayMessage("spring-push:paid", "delayed", Duration.ofSeconds(2));
        expect(PUSHED, "delayed 1");
        if (System.currentTimeMillis() < dueMs) throw new AssertionError("the delayed message came early");
        System.out.println("ok delay");
    }

    static void transaction(RocketMQClientTemplate template) throws Exception {
        template.sendMessageInTransaction("spring-push:paid", "rolled back").getTransaction().rollback();
        template.sendMessageInTransaction("spring-push:paid", "committed").getTransaction().commit();
        expect(PUSHED, "committed 1");
        template.sendMessageInTransaction("spring-push:paid", "undecided");
        expect(PUSHED, "undecided 1");
        System.out.println("ok transaction");
    }

    static void simple(RocketMQClientTemplate template) throws Exception {
        template.syncSendNormalMessage("spring-simple", "received");
        BlockingQueue<String> received = new LinkedBlockingQueue<>();
        for (int i = 0; i < PATIENCE_S && received.isEmpty(); i++) {
            for (MessageView m : template.receive(16, Duration.ofMinutes(10))) {
                template.ack(m);
                received.add(body(m));
            }
        }
        expect(received, "received");
        System.out.println("ok simple");
    }

    static String body(MessageView m) {
        return StandardCharsets.UTF_8.decode(m.getBody()).toString();
    }

    static void expect(BlockingQueue<String> queue, String... wanted) throws InterruptedException {
        for (String want : wanted) {
            String got = queue.poll(PATIENCE_S, TimeUnit.SECONDS);
            if (!want.equals(got)) throw new AssertionError("got " + got + ", want " + want);
        }
    }
}
