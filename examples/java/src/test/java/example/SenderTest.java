package example;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.sun.net.httpserver.HttpServer;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.URI;
import java.nio.file.Files;
import java.nio.file.attribute.PosixFilePermissions;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CopyOnWriteArrayList;
import org.junit.jupiter.api.Test;
import tools.jackson.databind.json.JsonMapper;

final class SenderTest extends WithBroker {
    private static final byte[] BODY = "hello".getBytes(UTF_8);

    @Test
    void aSendWhoseAnswerIsLostIsRepeatedAtTheNextNodeAndStoredOnce() throws Exception {
        var storedIds = new CopyOnWriteArrayList<String>();
        var proxy = HttpServer.create(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0), 0);
        proxy.createContext("/", exchange -> {
            try (exchange) { // without an answer, this breaks the connection
                var forwarded = URI.create(url + exchange.getRequestURI()).toURL().openConnection();
                forwarded.setDoOutput(true);
                exchange.getRequestBody().transferTo(forwarded.getOutputStream());
                storedIds.add(new JsonMapper().readTree(forwarded.getInputStream()).required("id").asString());
                if (storedIds.size() == 1) {
                    exchange.sendResponseHeaders(504, -1);
                }
            }
        });
        proxy.start();
        try {
            String faulty = "http://localhost:" + proxy.getAddress().getPort();
            String id = new Sender(List.of(faulty, faulty, url), null, null).send("texts", "key", BODY).id();
            assertEquals(List.of(id, id), storedIds);
        } finally {
            proxy.stop(0);
        }
    }

    @Test
    void aSendPassesItsParameters() throws Exception {
        String id = sender.send("texts", "key", BODY, Map.of("tag", "a&b c")).id();
        String shown = run("leasemq", "message", "show", id, "-o", "json").awaitExit(0);
        assertEquals("a&b c", new JsonMapper().readTree(shown).path("tag").asString(), shown);
    }

    @Test
    void aSendMovesOnFromANodeThatFreezesDuringItsAnswer() throws Exception {
        var frozen = HttpServer.create(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0), 0);
        frozen.createContext("/", exchange -> {
            exchange.sendResponseHeaders(201, 100);
            exchange.getResponseBody().write('{');
            exchange.getResponseBody().flush();
        });
        frozen.start();
        try {
            var impatient = new Sender(List.of("http://localhost:" + frozen.getAddress().getPort(), url), null, null);
            impatient.requestTimeout = Duration.ofSeconds(2);
            assertEquals("texts", impatient.send("texts", "key", BODY).topic());
        } finally {
            frozen.stop(0);
        }
    }

    @Test
    void theSenderLogsInAndDoesNotRepeatARefusedRequest() throws Exception {
        String password = "only for this test";
        var file = Files.writeString(directory.resolve("password"), password);
        Files.setPosixFilePermissions(file, PosixFilePermissions.fromString("rw-------"));
        run("leasemq", "user", "add", "shop", "--password-file", file.toString()).awaitExit(0);

        // A repetition would end with a malformed URL, and not with the refusal.
        var anonymous = new Sender(List.of(url, "not a URL"), null, null);
        assertEquals(401, assertThrows(Sender.ApiException.class, () -> anonymous.send("texts", "key", BODY)).status);
        assertEquals("texts", new Sender(List.of(url), "shop", password).send("texts", "key", BODY).topic());
    }
}
