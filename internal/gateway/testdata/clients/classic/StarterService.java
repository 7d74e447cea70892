import java.io.FileOutputStream;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.spring.annotation.*;
import org.apache.rocketmq.spring.autoconfigure.RocketMQAutoConfiguration;
import org.apache.rocketmq.spring.core.RocketMQListener;
import org.springframework.boot.builder.SpringApplicationBuilder;

/** The broadcasting consumer of Service.java, written with the Spring starter. It takes the same arguments. */
@RocketMQMessageListener(topic = "broadcast", consumerGroup = "broadcast", messageModel = MessageModel.BROADCASTING)
public class StarterService implements RocketMQListener<MessageExt> {
    public void onMessage(MessageExt message) {
        Service.run(message);
    }

    public static void main(String[] args) throws Exception {
        Service.name = args[1];
        Service.events = new FileOutputStream("events", true);
        new SpringApplicationBuilder(RocketMQAutoConfiguration.class, StarterService.class)
            .properties("rocketmq.name-server=" + args[0]).run();
        Service.log("started", Service.NO_JOB);
    }
}
