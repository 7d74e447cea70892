package gateway

import (
	"bytes"
	"crypto/tls"
	"encoding/base64"
	"encoding/binary"
	"hash/crc32"
	"io"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/gateway/bridge"
	"github.com/leasemq/leasemq/internal/gateway/grpcapi"
	"github.com/leasemq/leasemq/internal/gateway/wire"
	"github.com/leasemq/leasemq/protocol"
)

func TestOtherProtocolsAreRefusedAndLogged(t *testing.T) {
	inWorld(t, func(w *world, _ *testGateway) {
		g := w.startGateway(func(o *Options) { o.Plaintext, o.TLS = false, new(tls.Config) })
		for first, line := range map[string]string{
			"\x00\x00\x00\x10\x00\x00\x00\x0c{\"code\":105}": "without TLS",
			"GET / HTTP/1.1\r\n\r\n":                         "not gRPC",
			"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n":               "--allow-plaintext",
			"\x16\x03\x01\x00\x04oops":                       "TLS handshake failed",
		} {
			conn, err := g.listener.Dial()
			w.check(err)
			_, err = io.WriteString(conn, first)
			w.check(err)
			io.Copy(io.Discard, conn) // until the gateway closes the connection
			conn.Close()
			g.wantLog(line)
		}
	})
}

func TestSizeLimits(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		c, largest := g.client("a"), strings.Repeat("x", protocol.MaxBodyBytes)
		c.sendBodies(largest)
		w.wantStatus(c.trySend(c.message(largest+"x")).Status, wire.Code_BODY_TOO_LARGE, "4194304")
		huge := &wire.SendRequest{Messages: []*wire.Message{c.message(largest + largest)}}
		if err := c.try("SendMessage", huge, new(wire.SendReply)); status.Code(err) != codes.ResourceExhausted {
			w.Errorf("a request of 8 MiB returned %v", err)
		}

		many := &wire.SendRequest{Messages: make([]*wire.Message, grpcapi.MaxOtherBytes)}
		if err := c.try("SendMessage", many, new(wire.SendReply)); !strings.Contains(err.Error(), "1024 messages") {
			w.Errorf("a send of empty messages returned %v", err)
		}
		long := &wire.RouteRequest{Topic: named(largest)}
		if err := c.try("QueryRoute", long, new(wire.RouteReply)); !strings.Contains(err.Error(), "the limit is") {
			w.Errorf("a route request of 4 MiB returned %v", err)
		}
		if got := c.receive(time.Hour, time.Second); len(got) != 1 || string(got[0].Body) != largest {
			w.Errorf("received %d messages, want only the largest legal one", len(got))
		}
	})
}

func TestInvalidMessageRefusesItsWholeRequest(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		c, long := g.client("a"), strings.Repeat("x", 256)
		for code, spoil := range map[wire.Code]func(*wire.Message){
			wire.Code_BAD_REQUEST:       func(m *wire.Message) { m.Topic = named("other") },
			wire.Code_BAD_TOPIC:         func(m *wire.Message) { m.Topic = named("a%b") },
			wire.Code_BAD_MESSAGE_ID:    func(m *wire.Message) { m.Header = nil },
			wire.Code_BAD_TAG:           func(m *wire.Message) { m.Header.Tag = &long },
			wire.Code_BAD_MESSAGE_GROUP: func(m *wire.Message) { m.Header.MessageGroup = &long },
			wire.Code_KIND_CONFLICT:     func(m *wire.Message) { m.Header.Kind = 5 },
			wire.Code_BAD_PROPERTY:      func(m *wire.Message) { m.Properties = map[string]string{"leasemq-rmq-gzip": ""} },
			wire.Code_PROPERTIES_TOO_LARGE: func(m *wire.Message) {
				m.Properties = map[string]string{"p": strings.Repeat(long, 64)}
			},
			wire.Code_BAD_DELIVERY_TIME: func(m *wire.Message) {
				m.Header.DeliverAt = timestamppb.New(time.Now().AddDate(2, 0, 0))
			},
		} {
			bad := c.message("bad")
			spoil(bad)
			w.wantStatus(c.trySend(c.message("good"), bad).Status, code, "")
		}
		w.wantStatus(c.trySend().Status, wire.Code_BAD_REQUEST, "0 messages")
		w.wantBodies(c.receive(time.Hour, time.Second))
	})
}

func TestUnsupportedRequestsAreRefusedWithTheReason(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		c := g.client("a")
		receive := func(edit func(*wire.ReceiveRequest)) *wire.Status {
			r := receiveRequest(time.Hour, 0)
			edit(r)
			result, _ := c.tryReceive(r)
			return result
		}
		sql := &wire.Filter{Language: wire.Filter_SQL, Expression: "a > 1"}
		w.wantStatus(receive(func(r *wire.ReceiveRequest) { r.Filter = sql }), wire.Code_BAD_FILTER, "SQL")
		w.wantStatus(receive(func(r *wire.ReceiveRequest) { r.Filter = &wire.Filter{Expression: "||"} }),
			wire.Code_BAD_FILTER, "no tag")
		w.wantStatus(receive(func(r *wire.ReceiveRequest) { r.Lease.Seconds *= 12 }), wire.Code_BAD_LEASE, "6h")
		w.wantStatus(receive(func(r *wire.ReceiveRequest) { r.Group = nil }), wire.Code_BAD_GROUP, "")
		w.wantStatus(receive(func(r *wire.ReceiveRequest) { r.Group.Namespace = "n" }), wire.Code_BAD_REQUEST, "namespace")
		if err := c.try("PullMessage", new(wire.Name), new(wire.Name)); status.Code(err) != codes.Unimplemented {
			w.Errorf("PullMessage returned %v", err)
		}

		c.headers.Set("x-mq-namespace", "n")
		w.wantStatus(c.call("QueryRoute", &wire.RouteRequest{Topic: named(testTopic)}), wire.Code_BAD_REQUEST, "namespace")
		c.headers.Delete("x-mq-client-id")
		w.wantStatus(c.call("Heartbeat", new(wire.GroupRequest)), wire.Code_NO_CLIENT_ID, "")

		c = w.startGateway(func(o *Options) { o.Create = false }).client("a")
		m := c.message("x")
		m.Topic = named("typo")
		w.wantStatus(c.trySend(m).Status, wire.Code_NO_TOPIC, "")
		w.wantStatus(receive(func(r *wire.ReceiveRequest) { r.Group = named("typo") }), wire.Code_NO_GROUP, "")
	})
}

func TestChangedHandleIsRefused(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		c := g.consumer("a")
		c.sendBodies("job")
		m := c.receiveOne(time.Hour, "job")
		handles := []string{"", strings.Repeat("A", 2000)}
		for i := range m.Header.GetHandle() {
			text := []byte(m.Header.GetHandle())
			text[i] ^= 1
			handles = append(handles, string(text), m.Header.GetHandle()[:i])
		}
		// These have a correct checksum, so the broker must refuse them.
		b, err := base64.RawURLEncoding.DecodeString(m.Header.GetHandle())
		w.check(err)
		b = b[:len(b)-crc32.Size]
		inReceipt, inConsumerID := 27, len(b)-1
		for _, i := range []int{inReceipt, inConsumerID} {
			forged := bytes.Clone(b)
			forged[i] ^= 3
			forged = binary.LittleEndian.AppendUint32(forged, crc32.ChecksumIEEE(forged))
			handles = append(handles, base64.RawURLEncoding.EncodeToString(forged))
		}
		for _, text := range handles {
			changed := proto.CloneOf(m)
			changed.Header.Handle = &text
			w.wantStatus(c.ack(changed), wire.Code_BAD_HANDLE, "")
			w.wantStatus(c.change(changed, time.Second), wire.Code_BAD_HANDLE, "")
		}

		entries := []*wire.AckRequest_Entry{{Handle: "damaged"}, {Handle: m.Header.GetHandle()}}
		answer := new(wire.AckReply)
		w.check(c.try("AckMessage", &wire.AckRequest{Group: named(testGroup), Entries: entries}, answer))
		w.wantStatus(answer.Status, wire.Code_MIXED, "")
		w.wantOK(answer.Entries[1].Status)
	})
}

func TestHandleOfYesterdayIsRefused(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		c := g.consumer("a")
		c.sendBodies("job")
		m := c.receiveOne(6*time.Hour, "job")
		c.conn.Close()
		time.Sleep(time.Minute)
		g.kill()
		w.admin.Close()
		w.stopBroker()
		time.Sleep(24 * time.Hour)
		w.startBroker()

		c = w.startGateway(nil).consumer("a")
		w.wantStatus(c.ack(m), wire.Code_BAD_HANDLE, "")
		w.wantStatus(c.change(m, time.Hour), wire.Code_BAD_HANDLE, "")
		c.receiveOne(time.Hour, "job")
	})
}

func TestClientThatNeverReadsLosesItsMessages(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		deaf, heir := g.consumer("deaf"), g.consumer("heir")
		body := strings.Repeat("x", 1<<20)
		heir.sendBodies(body)
		deaf.startPoll(receiveRequest(6*time.Hour, time.Minute))
		time.Sleep(time.Second)
		if got := heir.receive(time.Hour, bridge.CallTimeout); len(got) != 1 || got[0].Header.GetAttempt() != 1 {
			w.Errorf("the other consumer received %d messages, want the first attempt of one", len(got))
		}
		g.wantLog("does not read")
	})
}

func TestTelemetryStreamThatIsNeverReadIsClosed(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		deaf := g.client("deaf")
		stream := deaf.open(deaf.context(), "Telemetry")
		settings := &wire.Command{Command: &wire.Command_Settings{Settings: producerSettings()}}
		const answers = 10_000 // more than gRPC buffers
		for range answers {
			w.check(stream.SendMsg(settings))
		}
		g.client("other").sendBodies("not held up")
		time.Sleep(2 * bridge.CallTimeout)
		var err error
		for n := 0; err == nil && n < answers; n++ {
			err = stream.RecvMsg(new(wire.Command))
		}
		if status.Code(err) != codes.ResourceExhausted {
			w.Errorf("the stream ended with %v", err)
		}
	})
}

func TestAccessKeysHaveTheRightsOfTheirUsers(t *testing.T) {
	inWorld(t, func(w *world, _ *testGateway) {
		const password = "a long password"
		w.check(w.admin.CreateTopicWith(w.Context(), testTopic, client.TopicOptions{Queues: 1}))
		w.createGroup(func(*client.GroupOptions) {})
		operator := w.admin
		for _, user := range [][2]string{{"root", "manage *"}, {"shop", "send topic:orders"}, {"worker", "consume *"}} {
			right, err := admin.ParseRight(user[1])
			w.check(err)
			w.check(admin.AddUser(w.Context(), operator, user[0], password, nil, right))
			operator = w.dialAs(client.LoginAs("root", password))
		}
		keys := func(lines ...string) *Keys {
			k, err := ParseKeys(strings.Join(lines, " "+password+"\n") + " " + password)
			w.check(err)
			return k
		}
		g := w.startGateway(func(o *Options) { o.Keys = keys("K1 S1 shop", "K2 S2 worker", "K3 S3 nobody") })
		shop, worker := g.client("shop").sign("K1//Rocketmq", "S1"), g.client("worker").sign("K2", "S2")
		shop.sendBodies("job")
		m := worker.receiveOne(time.Hour, "job")

		w.wantStatus(worker.trySend(worker.message("x")).Status, wire.Code_FORBIDDEN, "send topic:orders")
		w.wantStatus(shop.trySend(shop.half("x")).Status, wire.Code_FORBIDDEN, "look topic:orders")
		w.wantStatus(shop.ack(m), wire.Code_FORBIDDEN, "")
		for _, c := range []*testClient{
			g.client("x"), g.client("x").sign("K1", "S2"), g.client("x").sign("K9", ""), g.client("x").sign("", ""),
		} {
			time.Sleep(2 * time.Second) // stay within the limit on guesses
			w.wantStatus(c.trySend(c.message("x")).Status, wire.Code_UNAUTHORIZED, "access key")
			w.wantStatus(c.change(m, time.Second), wire.Code_UNAUTHORIZED, "access key")
			time.Sleep(2 * time.Second)
			result, _ := c.tryReceive(receiveRequest(time.Hour, 0))
			w.wantStatus(result, wire.Code_UNAUTHORIZED, "access key")
			if err := c.open(c.context(), "Telemetry").RecvMsg(new(wire.Command)); status.Code(err) != codes.Unauthenticated {
				w.Errorf("the telemetry stream ended with %v", err)
			}
		}
		unknown := g.client("x").sign("K3", "S3")
		w.wantStatus(unknown.trySend(unknown.message("x")).Status, wire.Code_UNAUTHORIZED, "")

		g.SetKeys(keys("K4 S4 worker"))
		w.wantStatus(shop.trySend(shop.message("x")).Status, wire.Code_UNAUTHORIZED, "access key")
		w.wantOK(worker.sign("K4", "S4").ack(m))
	})
}

func TestErrorsOfTheKeyFileNameTheLineAndNoSecret(t *testing.T) {
	for text, want := range map[string]string{
		"# nothing\n":                       "no access key",
		"\nK secret user":                   "line 2: expected",
		"K secret u p\nK secret v p":        "line 2: an earlier line has the same",
		"K secret u secret1\nL s u secret2": "line 2: an earlier line has another password",
		"K/1 secret u p":                    "line 1: an access key cannot",
	} {
		_, err := ParseKeys(text)
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "secret") {
			t.Errorf("ParseKeys(%q) returned %v, want %q", text, err, want)
		}
	}
}
