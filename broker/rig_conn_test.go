package broker

import (
	"cmp"
	"crypto/tls"
	"net"
	"net/netip"
	"strings"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// conn is a connection of the rig.
type conn struct {
	r       *rig
	out     []byte
	ctx     any
	kept    int
	unsent  int // bytes that a client that does not read leaves in the output
	failed  protocol.Status
	why     string
	backlog bool
	partial bool // a part of a frame has arrived
	bye     bool // the broker has ended it
	tls     *tls.ConnectionState
	addr    string
	own     bool
	gotFIN  bool
	relayed bool
	answers map[uint64]answer
	pushes  []answer

	abbreviated map[uint64]int // the number of entries of each ACK with runs, by request id
	packing     *packing       // how every SEND is packed, or nil
	version     uint8          // of the protocol, if hello has chosen it
}

// rigAddr is the broker's end of every connection.
const rigAddr = "192.0.2.1:7650"

type answer struct {
	protocol.Header
	body   []byte
	asSent []byte // the body with its runs and blocks
}

func (r *rig) dial() *conn {
	c := &conn{r: r, answers: map[uint64]answer{}}
	r.loop.Open(c)
	return c
}

func (c *conn) Out() []byte               { return c.out }
func (c *conn) Room(int) []byte           { return c.out }
func (c *conn) SetOut(b []byte)           { c.out = b }
func (c *conn) Unsent() int               { return len(c.out) + c.unsent }
func (c *conn) Keep(n int)                { c.kept += n }
func (c *conn) Congested(more int) bool   { return c.r.unread+more > 16<<20 }
func (c *conn) Backlogged() bool          { return c.backlog }
func (c *conn) EndedByFIN() bool          { return c.gotFIN }
func (c *conn) Relayed() bool             { return c.relayed }
func (c *conn) Receiving() bool           { return c.partial }
func (c *conn) LocalAddr() net.Addr       { return net.TCPAddrFromAddrPort(netip.MustParseAddrPort(rigAddr)) }
func (c *conn) ClosedByBroker() bool      { return c.bye }
func (c *conn) Context() any              { return c.ctx }
func (c *conn) SetContext(v any)          { c.ctx = v }
func (c *conn) Addr() string              { return cmp.Or(c.addr, "test") }
func (c *conn) InProcess() bool           { return c.own }
func (c *conn) TLS() *tls.ConnectionState { return c.tls }
func (c *conn) Fail(s protocol.Status, why string) {
	c.failed, c.why = s, why
}

func (c *conn) read() {
	for len(c.out) > 0 {
		h, err := protocol.ParseHeader(c.out)
		if err != nil {
			c.r.t.Fatalf("an answer: %v", err)
		}
		n := protocol.HeaderBytes + int(h.BodyLen)
		body := append([]byte(nil), c.out[protocol.HeaderBytes:n]...)
		a := answer{h, body, body}
		c.out = c.out[n:]
		if h.RequestID == 0 {
			c.pushes = append(c.pushes, a)
			continue
		}
		if _, twice := c.answers[h.RequestID]; twice {
			c.r.t.Fatalf("request %d is answered twice", h.RequestID)
		}
		a.body = c.withoutRuns(a)
		a.body = c.withoutBlocks(a)
		c.answers[h.RequestID] = a
	}
	c.out = nil
}

// start sends a request and does not wait.
func (c *conn) start(code protocol.Opcode, flags protocol.Flags, body interface{ Append([]byte) []byte }) uint64 {
	c.r.t.Helper()
	c.r.next++
	if ack, ok := body.(*protocol.AckRequest); ok {
		body = c.abbreviate(c.r.next, ack)
	}
	if send, ok := body.(*protocol.SendRequest); ok && c.packing != nil {
		body = c.packing.pack(send)
	}
	body = c.askingForBlocks(body)
	var b []byte
	if body != nil {
		b = body.Append(nil)
	}
	h := protocol.Header{Version: protocol.Version, Opcode: code, Flags: flags, RequestID: c.r.next, BodyLen: uint32(len(b))}
	for deadline := time.Now().Add(patience); !c.r.loop.Frame(c, h, b); c.r.await() {
		if time.Now().After(deadline) {
			c.r.t.Fatal("the engine has no room")
		}
	}
	c.r.loop.Flush(c)
	return c.r.next
}

// peekAnswer is the answer to a request if there is one yet.
func (c *conn) peekAnswer(id uint64) (answer, bool) {
	c.read()
	a, ok := c.answers[id]
	return a, ok
}

// wait waits for the answer to a request.
func (c *conn) wait(id uint64) answer {
	c.r.t.Helper()
	for deadline := time.Now().Add(patience); ; {
		if a, ok := c.peekAnswer(id); ok {
			delete(c.answers, id)
			return a
		}
		if time.Now().After(deadline) {
			c.r.t.Fatalf("request %d is not answered", id)
		}
		c.r.await()
	}
}

func (c *conn) call(code protocol.Opcode, flags protocol.Flags, body interface{ Append([]byte) []byte }) answer {
	c.r.t.Helper()
	return c.wait(c.start(code, flags, body))
}

type decoder interface{ Decode([]byte) error }

func (c *conn) ok(code protocol.Opcode, flags protocol.Flags, body interface{ Append([]byte) []byte }, into decoder) {
	c.r.t.Helper()
	a := c.call(code, flags, body)
	if a.Status != protocol.OK {
		var why protocol.ErrorBody
		_ = why.Decode(a.body)
		c.r.t.Fatalf("%s: %s: %s (%v)", code, a.Status, why.Message, c.r.e.Err())
	}
	if into != nil {
		if err := into.Decode(a.body); err != nil {
			c.r.t.Fatal(err)
		}
	}
}

// batch sends requests as if one read of the socket had brought them, and tells their ids.
func (c *conn) batch(code protocol.Opcode, bodies ...protocol.Body) (ids []uint64) {
	c.r.t.Helper()
	for _, body := range bodies {
		c.r.next++
		b := body.Append(nil)
		if !c.r.loop.Frame(c, protocol.Header{Version: protocol.Version, Opcode: code, RequestID: c.r.next, BodyLen: uint32(len(b))}, b) {
			c.r.t.Fatal("the engine has no room")
		}
		ids = append(ids, c.r.next)
	}
	c.r.loop.Flush(c)
	return ids
}

// exchange sends a frame and waits for its answer, which it returns without decoding.
func (c *conn) exchange(h protocol.Header, body []byte) []byte {
	for !c.r.loop.Frame(c, h, body) {
		c.r.await()
	}
	c.r.loop.Flush(c)
	for len(c.out) == 0 {
		<-c.r.woken
		c.r.loop.Wake()
	}
	out := c.out
	c.out = c.out[:0]
	return out
}

// close is the end of the connection that the client, its kernel or the network caused.
func (c *conn) close() { c.r.loop.Close(c) }

func (c *conn) hello(features uint64) {
	c.r.t.Helper()
	var a protocol.HelloAnswer
	c.ok(protocol.OpHello, 0, &protocol.HelloRequest{MinVersion: protocol.Version, MaxVersion: protocol.NewestVersion, Features: features}, &a)
	c.version = a.Version
}

// greeted is a connection with all features.
func (r *rig) greeted() *conn {
	r.t.Helper()
	c := r.dial()
	c.hello(protocol.Features | protocol.FeatureRuns)
	return c
}

func (r *rig) dialWithFeatures() *conn {
	c := r.dial()
	c.hello(protocol.Features)
	return c
}

func (r *rig) dialled() *conn {
	c := r.dial()
	c.hello(protocol.Features)
	return c
}

func (r *rig) dialFrom(addr string, inProcess bool) *conn {
	c := &conn{r: r, answers: map[uint64]answer{}, addr: addr, own: inProcess}
	r.loop.Open(c)
	c.hello(protocol.Features)
	return c
}

func numberedHello(client, connection uint64) *protocol.HelloRequest {
	return &protocol.HelloRequest{
		MinVersion: 1, MaxVersion: 1, Features: protocol.Features, ClientID: client, Connection: connection,
	}
}

func (r *rig) numbered(client, connection uint64) *conn {
	r.t.Helper()
	c := r.greeted()
	c.ok(protocol.OpHello, 0, numberedHello(client, connection), nil)
	return c
}

// refused sends a request and returns its status and detail.
func (c *conn) refused(code protocol.Opcode, flags protocol.Flags, body interface{ Append([]byte) []byte }) (protocol.Status, protocol.ErrorBody) {
	c.r.t.Helper()
	a := c.call(code, flags, body)
	var why protocol.ErrorBody
	if a.Status != protocol.OK && a.Status != protocol.Empty {
		if err := why.Decode(a.body); err != nil {
			c.r.t.Fatalf("%s: %v", a.Status, err)
		}
	}
	return a.Status, why
}

// refusal is what a request is refused with.
func (c *conn) refusal(code protocol.Opcode, body interface{ Append([]byte) []byte }) (protocol.Status, protocol.ErrorBody) {
	c.r.t.Helper()
	a := c.call(code, 0, body)
	var why protocol.ErrorBody
	if a.Status != protocol.OK {
		if err := why.Decode(a.body); err != nil {
			c.r.t.Fatal(err)
		}
	}
	return a.Status, why
}

func (c *conn) wantRefusal(op protocol.Opcode, body protocol.Body, status protocol.Status, text string) {
	c.r.t.Helper()
	if a := c.call(op, 0, body); a.Status != status || !strings.Contains(string(a.body), text) {
		c.r.t.Errorf("%s %+v: %s %q, want %s with %q", op, body, a.Status, a.body, status, text)
	}
}
