package example;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.net.URI;
import java.net.URLDecoder;
import java.net.URLEncoder;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.net.http.HttpTimeoutException;
import java.time.Duration;
import java.util.Base64;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.regex.Pattern;
import tools.jackson.databind.json.JsonMapper;

/**
 * A client for the broker's HTTP API (docs/http-api.md). Each call is repeated, at the next node, for up to a minute
 * after an outage or a broken connection. Threads can share a sender.
 */
public final class Sender {
    /**
     * Names a job that was sent.
     *
     * @param group the group whose result to wait for. It may be null while only one group reads the topic.
     */
    public record JobRef(String topic, String id, String group) {}

    /** The API, or a proxy in front of it, has answered with an error. The status 409 means that a job has no result. */
    public static final class ApiException extends IOException {
        private static final long serialVersionUID = 1;

        /** The HTTP status. */
        public final int status;

        private ApiException(HttpResponse<byte[]> response) {
            super(response.statusCode() + " " + new String(response.body(), UTF_8).strip());
            status = response.statusCode();
        }
    }

    private static final Set<Integer> RETRY_STATUSES = Set.of(429, 502, 503, 504);
    private static final Duration RETRY_FOR = Duration.ofMinutes(1); // shorter than the topic remembers unique keys
    private static final long FIRST_BACK_OFF_MS = 100;
    private static final long MAX_BACK_OFF_MS = 5_000;
    private static final String RESULT_WAIT = "30s";
    private static final Pattern GROUP_IN_LOCATION = Pattern.compile("/topics/[^/]+/groups/([^/]+)/messages/");
    private static final JsonMapper JSON = new JsonMapper();

    private final HttpClient http = HttpClient.newBuilder()
            .version(HttpClient.Version.HTTP_1_1)
            .connectTimeout(Duration.ofSeconds(5))
            .build();
    private final List<String> urls;
    private final String authorization;
    private volatile int node; // the index of the URL that has answered last
    Duration requestTimeout = Duration.ofSeconds(45); // longer than RESULT_WAIT; tests shorten it

    /**
     * Creates a sender without connecting.
     *
     * @param urls the address of the API, such as {@code http://127.0.0.1:7653}, or those of all nodes of a cluster
     * @param user the login, or null if the broker has no users
     */
    public Sender(List<String> urls, String user, String password) {
        this.urls = urls.stream().map(url -> url.replaceFirst("/$", "")).toList();
        byte[] login = (user + ":" + password).getBytes(UTF_8);
        this.authorization = user == null ? null : "Basic " + Base64.getEncoder().encodeToString(login);
    }

    /**
     * Stores one job, and creates its topic if that is missing. Sends with the same unique key store one job. After an
     * exception the job may still be stored, so send it again only with the same key.
     */
    public JobRef send(String topic, String uniqueKey, byte[] body) throws IOException, InterruptedException {
        return send(topic, uniqueKey, body, Map.of());
    }

    /** Sends a job with further query parameters, such as tag, order_key, priority or delay. */
    public JobRef send(String topic, String uniqueKey, byte[] body, Map<String, String> parameters)
            throws IOException, InterruptedException {
        var path = new StringBuilder("/v1/topics/" + encode(topic) + "/messages?create=true&unique_key=" + encode(uniqueKey));
        parameters.forEach((name, value) -> path.append('&').append(encode(name)).append('=').append(encode(value)));
        var response = call(path.toString(), HttpRequest.newBuilder().POST(HttpRequest.BodyPublishers.ofByteArray(body)));
        // Location names the topic's only group, which a wait needs once another group reads the topic too.
        var location = GROUP_IN_LOCATION.matcher(response.headers().firstValue("Location").orElse(""));
        String group = location.find() ? URLDecoder.decode(location.group(1), UTF_8) : null;
        return new JobRef(topic, JSON.readTree(response.body()).required("id").asString(), group);
    }

    /**
     * Waits for the job, and returns its result, which is empty if the job has none.
     *
     * @throws ApiException with the status 409 if the job is dead or cancelled, or its result was lost
     */
    public byte[] result(JobRef job) throws IOException, InterruptedException {
        while (true) {
            var response = call(pathOf(job) + "/result?wait=" + RESULT_WAIT, HttpRequest.newBuilder());
            if (response.statusCode() != 202) {
                return response.body();
            }
        }
    }

    /** Cancels the job in every group where it has not ended, and stops its handler. */
    public void cancel(JobRef job) throws IOException, InterruptedException {
        call(pathOf(job) + "/cancel", HttpRequest.newBuilder().POST(HttpRequest.BodyPublishers.noBody()));
    }

    private HttpResponse<byte[]> call(String path, HttpRequest.Builder request) throws IOException, InterruptedException {
        if (authorization != null) {
            request.header("Authorization", authorization);
        }
        long began = System.nanoTime();
        long backOffMs = FIRST_BACK_OFF_MS;
        for (int index = node; ; index = (index + 1) % urls.size()) {
            URI uri = URI.create(urls.get(index) + path);
            try {
                var response = exchange(request.uri(uri).build());
                if (response.statusCode() >= 300) {
                    throw new ApiException(response);
                }
                node = index;
                return response;
            } catch (IOException e) {
                boolean refused = e instanceof ApiException answer && !RETRY_STATUSES.contains(answer.status);
                if (refused || System.nanoTime() - began > RETRY_FOR.toNanos()) {
                    throw e;
                }
                System.err.println("[trying again after: " + urls.get(index) + ": " + e + "]");
            }
            Thread.sleep(ThreadLocalRandom.current().nextLong(backOffMs / 2, backOffMs));
            backOffMs = Math.min(2 * backOffMs, MAX_BACK_OFF_MS);
        }
    }

    /** Makes one request. The timeout of an HttpRequest would not cover the body of the answer. */
    private HttpResponse<byte[]> exchange(HttpRequest request) throws IOException, InterruptedException {
        var response = http.sendAsync(request, HttpResponse.BodyHandlers.ofByteArray());
        try {
            return response.get(requestTimeout.toMillis(), TimeUnit.MILLISECONDS);
        } catch (ExecutionException e) {
            throw e.getCause() instanceof IOException cause ? cause : new IOException(e.getCause());
        } catch (TimeoutException e) {
            throw new HttpTimeoutException("no complete answer within " + requestTimeout.toSeconds() + " s");
        } finally {
            response.cancel(true);
        }
    }

    private static String pathOf(JobRef job) {
        String group = job.group() == null ? "" : "/groups/" + encode(job.group());
        return "/v1/topics/" + encode(job.topic()) + group + "/messages/" + encode(job.id());
    }

    private static String encode(String text) {
        return URLEncoder.encode(text, UTF_8);
    }
}
