package example;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.util.List;
import java.util.Map;
import java.util.UUID;

/** Sends its arguments to the topic "texts" over HTTP, and prints the job's result. */
public final class Send {
    private Send() {}

    public static void main(String[] args) throws IOException, InterruptedException {
        String urls = System.getenv().getOrDefault("LEASEMQ_API_URL", "http://127.0.0.1:7653");
        var sender = new Sender(List.of(urls.split(",")), System.getenv("LEASEMQ_USER"), System.getenv("LEASEMQ_PASSWORD"));
        String key = UUID.randomUUID().toString();
        // Without this mark, a random key would belong to one shard, and the others would refuse it.
        var mark = Map.of("property", "leasemq-generated-key=" + key);
        var job = sender.send("texts", key, String.join(" ", args).getBytes(UTF_8), mark);
        System.out.println(new String(sender.result(job), UTF_8));
    }
}
