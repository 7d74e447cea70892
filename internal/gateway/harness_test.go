package gateway

import (
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/sha1"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/gateway/bridge"
	"github.com/leasemq/leasemq/internal/gateway/grpcapi"
	"github.com/leasemq/leasemq/internal/gateway/wire"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/mmaplog"
)

// These tests run a real broker, gateways and gRPC clients in one synctest bubble, so time is fake. The official
// clients are tested by .ci/gateway.

const (
	testTopic = "orders"
	testGroup = "billing"
	// languageNode is what the Node.js client calls itself.
	languageNode = "HTTP"
	// requestTimeout is the default of the official clients.
	requestTimeout = 3 * time.Second
)

// world is a broker that can be stopped and started.
type world struct {
	*testing.T
	dir    string
	engine *broker.Engine
	server atomic.Pointer[brokertest.Server] // nil while the broker is down
	admin  *client.Client

	clockOffset time.Duration // how far the wall clock of the next broker is ahead of that of the gateways
}

type offsetClock struct {
	broker.Clock
	offset time.Duration
}

func (c offsetClock) Wall() time.Time { return c.Clock.Wall().Add(c.offset) }

// inWorld runs test with a broker and one gateway.
func inWorld(t *testing.T, test func(w *world, g *testGateway)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := &world{T: t, dir: testdir.New(t)}
		w.startBroker()
		t.Cleanup(w.stopBroker)
		w.admin = w.dialAs(nil)
		test(w, w.startGateway(nil))
	})
}

func (w *world) check(err error) {
	w.Helper()
	if err != nil {
		w.Fatal(err)
	}
}

func (w *world) startBroker() {
	var err error
	w.engine, err = broker.Open(broker.Options{
		Dir: w.dir, IO: mmaplog.IOStaged, Fsync: mmaplog.SyncNever, SegmentBytes: 16 << 20, RingBytes: 32 << 20,
		Clock: offsetClock{brokertest.NewClock(), w.clockOffset}, Logger: slog.New(slog.DiscardHandler),
	})
	w.check(err)
	w.server.Store(brokertest.New(w.engine))
}

func (w *world) stopBroker() {
	if s := w.server.Swap(nil); s != nil {
		s.Close()
		w.check(w.engine.Close())
	}
}

func (w *world) dial(ctx context.Context, addr string) (net.Conn, error) {
	if s := w.server.Load(); s != nil {
		return s.Dial(ctx, addr)
	}
	return nil, errors.New("the broker is down")
}

func (w *world) dialAs(login client.Login) *client.Client {
	c, err := client.Dial(w.Context(), "broker",
		client.Options{Dialer: w.dial, Login: login, Logger: slog.New(slog.DiscardHandler)})
	w.check(err)
	w.Cleanup(func() { c.Close() })
	return c
}

// createGroup creates testGroup with the gateway's rules, as changed by edit.
func (w *world) createGroup(edit func(*client.GroupOptions)) {
	o := bridge.NewGroup
	edit(&o)
	w.check(w.admin.CreateGroupWith(w.Context(), testGroup, o))
}

func (w *world) sessions() (ids []uint64) {
	for s, err := range w.admin.Sessions(w.Context(), testGroup) {
		w.check(err)
		ids = append(ids, s.ID)
	}
	return ids
}

func (w *world) deadLetters() uint64 {
	n, err := admin.CountDead(w.Context(), w.admin, testGroup, "")
	w.check(err)
	return n
}

func (w *world) wantStatus(got *wire.Status, code wire.Code, text string) {
	w.Helper()
	if got.GetCode() != code || !strings.Contains(got.GetText(), text) {
		w.Fatalf("got the status %v, want %v with %q", got, code, text)
	}
}

func (w *world) wantOK(got *wire.Status) {
	w.Helper()
	w.wantStatus(got, wire.Code_OK, "")
}

func (w *world) wantBodies(got []*wire.Message, want ...string) {
	w.Helper()
	var bodies []string
	for _, m := range got {
		bodies = append(bodies, string(m.Body))
	}
	if fmt.Sprint(bodies) != fmt.Sprint(want) {
		w.Fatalf("received %q, want %q", bodies, want)
	}
}

type testGateway struct {
	*Gateway
	w        *world
	listener *bufconn.Listener

	mu     sync.Mutex
	lines  bytes.Buffer
	conns  []net.Conn // to the broker and to clients
	killed bool
}

func (w *world) startGateway(edit func(*Options)) *testGateway {
	g := &testGateway{w: w, listener: bufconn.Listen(32 << 10)}
	o := Options{Addr: "broker", Plaintext: true, Create: true, Logger: slog.New(slog.NewTextHandler(g, nil))}
	o.Client.Dialer = func(ctx context.Context, addr string) (net.Conn, error) { return g.track(w.dial(ctx, addr)) }
	if edit != nil {
		edit(&o)
	}
	g.Gateway = New(o)
	go g.Serve(g.listener)
	w.Cleanup(g.kill)
	return g
}

func (g *testGateway) track(c net.Conn, err error) (net.Conn, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if err == nil && g.killed {
		c.Close()
		return nil, errors.New("the gateway was killed")
	} else if err == nil {
		g.conns = append(g.conns, c)
	}
	return c, err
}

// kill breaks all connections first, so that the gateway can tell nobody of its end.
func (g *testGateway) kill() {
	g.mu.Lock()
	g.killed = true
	for _, c := range g.conns {
		c.Close()
	}
	g.mu.Unlock()
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	g.Shutdown(ctx)
}

func (g *testGateway) Write(b []byte) (int, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.lines.Write(b)
}

func (g *testGateway) wantLog(text string) {
	g.w.Helper()
	synctest.Wait()
	g.mu.Lock()
	defer g.mu.Unlock()
	if !strings.Contains(g.lines.String(), text) {
		g.w.Errorf("the log lacks %q:\n%s", text, &g.lines)
	}
}

func (g *testGateway) wantMetric(line string) {
	g.w.Helper()
	if !strings.Contains(g.get("/metrics").Body.String(), "\nleasemq_gateway_"+line+"\n") {
		g.w.Errorf("the metrics lack %s", line)
	}
}

func (g *testGateway) get(path string) *httptest.ResponseRecorder {
	page := httptest.NewRecorder()
	g.Handler().ServeHTTP(page, httptest.NewRequest("GET", path, nil))
	return page
}

// testClient makes the calls of an official client.
type testClient struct {
	w       *world
	id      string
	conn    *grpc.ClientConn
	headers metadata.MD
	sent    int
}

func (g *testGateway) client(id string, options ...grpc.DialOption) *testClient {
	dial := func(ctx context.Context, _ string) (net.Conn, error) { return g.track(g.listener.DialContext(ctx)) }
	conn, err := grpc.NewClient("passthrough:///gateway", append([]grpc.DialOption{
		grpc.WithContextDialer(dial), grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(8 << 20)), grpc.WithStaticStreamWindowSize(64 << 10),
	}, options...)...)
	g.w.check(err)
	g.w.Cleanup(func() { conn.Close() })
	headers := metadata.Pairs("x-mq-client-id", id, "x-mq-language", "JAVA", "x-mq-client-version", "5.2.2")
	return &testClient{w: g.w, id: id, conn: conn, headers: headers}
}

func (c *testClient) sign(key, secret string) *testClient {
	const date = "20260102T030405Z"
	mac := hmac.New(sha1.New, []byte(secret))
	mac.Write([]byte(date))
	c.headers.Set("x-mq-date-time", date)
	c.headers.Set("authorization",
		fmt.Sprintf("MQv2-HMAC-SHA1 Credential=%s, SignedHeaders=x-mq-date-time, Signature=%X", key, mac.Sum(nil)))
	return c
}

func (c *testClient) context() context.Context {
	return metadata.NewOutgoingContext(c.w.Context(), c.headers)
}

func (c *testClient) try(method string, request, answer any) error {
	ctx, cancel := context.WithTimeout(c.context(), requestTimeout)
	defer cancel()
	return c.conn.Invoke(ctx, "/"+grpcapi.ServiceName+"/"+method, request, answer)
}

func (c *testClient) call(method string, request any) *wire.Status {
	c.w.Helper()
	answer := new(wire.StatusReply)
	c.w.check(c.try(method, request, answer))
	return answer.Status
}

func (c *testClient) open(ctx context.Context, method string) grpc.ClientStream {
	c.w.Helper()
	kind := &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}
	stream, err := c.conn.NewStream(ctx, kind, "/"+grpcapi.ServiceName+"/"+method)
	c.w.check(err)
	return stream
}

func named(name string) *wire.Name { return &wire.Name{Name: name} }

func (c *testClient) message(body string) *wire.Message {
	c.sent++
	return &wire.Message{Topic: named(testTopic), Body: []byte(body), Header: &wire.Header{
		Id: fmt.Sprint(c.id, "-", c.sent), Kind: wire.Kind_NORMAL, BornAt: timestamppb.Now(), BornHost: "shop",
	}}
}

func (c *testClient) trySend(messages ...*wire.Message) *wire.SendReply {
	c.w.Helper()
	answer := new(wire.SendReply)
	c.w.check(c.try("SendMessage", &wire.SendRequest{Messages: messages}, answer))
	return answer
}

func (c *testClient) send(m *wire.Message) *wire.SendReply_Entry {
	c.w.Helper()
	answer := c.trySend(m)
	c.w.wantOK(answer.Status)
	return answer.Entries[0]
}

func (c *testClient) sendBodies(bodies ...string) {
	c.w.Helper()
	for _, body := range bodies {
		c.send(c.message(body))
	}
}

func receiveRequest(lease, wait time.Duration) *wire.ReceiveRequest {
	return &wire.ReceiveRequest{
		Group: named(testGroup), Queue: &wire.Queue{Topic: named(testTopic)}, Max: 32,
		Lease: durationpb.New(lease), Wait: durationpb.New(wait),
	}
}

func pushRequest(wait time.Duration) *wire.ReceiveRequest {
	r := receiveRequest(0, wait)
	r.Lease, r.Push = nil, true
	return r
}

func (c *testClient) tryReceive(r *wire.ReceiveRequest) (result *wire.Status, messages []*wire.Message) {
	c.w.Helper()
	ctx, cancel := context.WithTimeout(c.context(), r.Wait.AsDuration()+requestTimeout)
	defer cancel()
	stream := c.open(ctx, "ReceiveMessage")
	c.w.check(stream.SendMsg(r))
	c.w.check(stream.CloseSend())
	for {
		part := new(wire.ReceiveReply)
		err := stream.RecvMsg(part)
		if err == io.EOF {
			return result, messages
		}
		c.w.check(err)
		if s := part.GetStatus(); s != nil {
			result = s
		} else if m := part.GetMessage(); m != nil {
			messages = append(messages, m)
		}
	}
}

func (c *testClient) receiveBy(r *wire.ReceiveRequest) []*wire.Message {
	c.w.Helper()
	result, messages := c.tryReceive(r)
	if len(messages) == 0 {
		c.w.wantStatus(result, wire.Code_NO_MESSAGE, "")
	} else {
		c.w.wantOK(result)
	}
	return messages
}

func (c *testClient) receive(lease, wait time.Duration) []*wire.Message {
	c.w.Helper()
	return c.receiveBy(receiveRequest(lease, wait))
}

// receiveAll repeats a receive until it returns nothing.
func (c *testClient) receiveAll(r *wire.ReceiveRequest) (all []*wire.Message) {
	c.w.Helper()
	for got := c.receiveBy(r); len(got) > 0; got = c.receiveBy(r) {
		all = append(all, got...)
	}
	return all
}

// receiveOne expects exactly one message, with this body, within a minute.
func (c *testClient) receiveOne(lease time.Duration, body string) *wire.Message {
	c.w.Helper()
	messages := c.receive(lease, time.Minute)
	c.w.wantBodies(messages, body)
	return messages[0]
}

func (c *testClient) ack(m *wire.Message) *wire.Status {
	c.w.Helper()
	answer := new(wire.AckReply)
	entries := []*wire.AckRequest_Entry{{Id: m.Header.Id, Handle: m.Header.GetHandle()}}
	c.w.check(c.try("AckMessage", &wire.AckRequest{Group: named(testGroup), Entries: entries}, answer))
	if len(answer.Entries) > 0 && answer.Entries[0].Status.Code != answer.Status.Code {
		c.w.Fatalf("the reply and its entry have different statuses: %v", answer)
	}
	return answer.Status
}

// change stores the handle of the reply whatever its status, as the official clients do.
func (c *testClient) change(m *wire.Message, lease time.Duration) *wire.Status {
	c.w.Helper()
	request := &wire.ChangeRequest{Group: named(testGroup), Handle: m.Header.GetHandle(), Lease: durationpb.New(lease)}
	answer := new(wire.ChangeReply)
	c.w.check(c.try("ChangeInvisibleDuration", request, answer))
	m.Header.Handle = &answer.Handle
	return answer.Status
}

func consumerSettings() *wire.Settings {
	return &wire.Settings{Role: &wire.Settings_Consumer_{Consumer: &wire.Settings_Consumer{Group: named(testGroup)}}}
}

func producerSettings() *wire.Settings {
	producer := &wire.Settings_Producer{Topics: []*wire.Name{named(testTopic)}}
	return &wire.Settings{Role: &wire.Settings_Producer_{Producer: producer}}
}

// start opens the telemetry stream and sends heartbeats until the connection is closed. It returns the gateway's
// settings and the transaction checks that follow them.
func (c *testClient) start(settings *wire.Settings) (*wire.Settings, <-chan *wire.Command_TransactionCheck) {
	c.w.Helper()
	stream, answer := c.open(c.context(), "Telemetry"), new(wire.Command)
	c.w.check(stream.SendMsg(&wire.Command{Command: &wire.Command_Settings{Settings: settings}}))
	c.w.check(stream.RecvMsg(answer))
	c.w.wantOK(answer.Status)
	checks := make(chan *wire.Command_TransactionCheck, 100)
	go func() {
		for command := new(wire.Command); stream.RecvMsg(command) == nil; command = new(wire.Command) {
			checks <- command.GetCheck()
		}
	}()
	go func() {
		for beat := (&wire.GroupRequest{Group: settings.GetConsumer().GetGroup()}); ; {
			select {
			case <-time.After(10 * time.Second):
				c.try("Heartbeat", beat, new(wire.StatusReply))
			case <-stream.Context().Done():
				return
			}
		}
	}()
	return answer.GetSettings(), checks
}

// consumer returns a started consumer of testGroup.
func (g *testGateway) consumer(id string) *testClient {
	c := g.client(id)
	c.start(consumerSettings())
	return c
}
