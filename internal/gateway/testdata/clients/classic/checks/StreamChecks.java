package checks;

import java.util.*;
import java.util.concurrent.*;
import java.util.function.*;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.cloud.stream.function.StreamBridge;
import org.springframework.context.annotation.Bean;
import org.springframework.messaging.Message;
import org.springframework.messaging.support.*;

/** Checks the gateway with Spring Cloud Stream's binder for RocketMQ. run.py starts this program. */
@EnableAutoConfiguration
public class StreamChecks {
    static final BlockingQueue<String> RECEIVED = new LinkedBlockingQueue<>();
    static final Set<String> FAIL_ONCE = new ConcurrentSkipListSet<>(Set.of("retried", "second"));
    static final String SETTINGS = """
        rocketmq.binder.name-server=%s
        bindings.push-in-0.destination=stream-push
        bindings.push-in-0.group=stream-push
        bindings.push-in-0.consumer.max-attempts=1
        rocketmq.bindings.push-in-0.consumer.subscription=paid
        bindings.orderly-in-0.destination=stream-keys
        bindings.orderly-in-0.group=stream-keys
        bindings.orderly-in-0.consumer.max-attempts=1
        rocketmq.bindings.orderly-in-0.consumer.push.orderly=true
        bindings.stream-keys.producer.partition-key-expression=headers.customer
        bindings.forward-in-0.destination=stream-forward
        bindings.forward-in-0.group=stream-forward
        bindings.forward-out-0.destination=stream-push
        rocketmq.default.consumer.push.max-reconsume-times=1
        rocketmq.default.producer.send-msg-timeout=30000
        """;

    @Bean
    public Consumer<String> push() {
        return StreamChecks::receive;
    }

    @Bean
    public Consumer<String> orderly() {
        return StreamChecks::receive;
    }

    /** The new message inherits all properties, including those that the gateway has added. */
    @Bean
    public Function<Message<String>, Message<String>> forward() {
        return m -> MessageBuilder.fromMessage(m).setHeader("TAGS", "paid").build();
    }

    static void receive(String body) {
        RECEIVED.add(body);
        if (FAIL_ONCE.remove(body)) throw new IllegalStateException("the first attempt fails");
    }

    public static void main(String[] args) {
        Thread.currentThread().setContextClassLoader(StreamChecks.class.getClassLoader()); // it is compiled in memory
        var application = new SpringApplicationBuilder(StreamChecks.class).properties(
            "spring.cloud.function.definition=push;orderly;forward",
            "spring.main.banner-mode=off", "logging.level.root=off");
        SETTINGS.formatted(args[0]).lines().forEach(line -> application.properties("spring.cloud.stream." + line));
        try (var context = application.run()) {
            check(context.getBean(StreamBridge.class));
        } catch (Throwable e) {
            e.printStackTrace(System.out);
            System.exit(1);
        }
        System.exit(0);
    }

    static void check(StreamBridge bridge) throws Exception {
        bridge.send("stream-push", new GenericMessage<>("filtered", Map.of("TAGS", "other")));
        bridge.send("stream-push", new GenericMessage<>("retried", Map.of("TAGS", "paid")));
        expect("tags and retry", "retried", "retried");

        bridge.send("stream-forward", "forwarded");
        expect("function", "forwarded");

        long dueMs = System.currentTimeMillis() + 5000;
        bridge.send("stream-push", new GenericMessage<>("delayed", Map.of("TAGS", "paid", "DELAY", 2)));
        expect("delay", "delayed");
        if (System.currentTimeMillis() < dueMs) throw new AssertionError("the delayed message came early");

        for (String body : List.of("first", "second", "third")) {
            bridge.send("stream-keys", new GenericMessage<>(body, Map.of("customer", "7")));
        }
        expect("orderly", "first", "second", "second", "third");
    }

    static void expect(String check, String... wanted) throws InterruptedException {
        for (String want : wanted) {
            String got = RECEIVED.poll(90, TimeUnit.SECONDS);
            if (!want.equals(got)) throw new AssertionError(check + ": got " + got + ", want " + want);
        }
        System.out.println("ok " + check);
    }
}
