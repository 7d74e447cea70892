package peer

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/leasemq/leasemq/client"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const patience = time.Minute

// lines receives each log line as one string.
type lines chan string

func (l lines) Write(b []byte) (int, error) {
	l <- string(b)
	return len(b), nil
}

func receive[T any](t *testing.T, c <-chan T) T {
	t.Helper()
	select {
	case v := <-c:
		return v
	case <-time.After(patience):
		t.Fatal("nothing has arrived")
		panic("unreachable")
	}
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func testConfig(node, addrOfB string, log io.Writer) Config {
	return Config{
		Node: node, Members: map[string]string{"a": "", "b": addrOfB, "c": addrOfB}, Secret: []byte("the cluster's secret"),
		SegmentBytes: 1 << 20, Opaque: func() []byte { return []byte("id of " + node) },
		HandshakeTimeout: patience, MaxFrameBytes: 1 << 20, Logger: slog.New(slog.NewTextHandler(log, nil)),
	}
}

// pair is node a, and node b, which listens.
type pair struct {
	a, b       *Endpoint
	logA, logB lines
	addr       string
	accepted   chan *Conn
}

func newPair(t *testing.T, change func(a, b *Config)) *pair {
	l := must(net.Listen("tcp", "127.0.0.1:0"))
	p := &pair{addr: l.Addr().String(), logA: make(lines, 100), logB: make(lines, 100), accepted: make(chan *Conn, 10)}
	a, b := testConfig("a", p.addr, p.logA), testConfig("b", p.addr, p.logB)
	if change != nil {
		change(&a, &b)
	}
	p.a, p.b = must(New(a)), must(New(b))
	var serving sync.WaitGroup
	serving.Go(func() { p.b.Serve(t.Context(), l, func(c *Conn) { p.accepted <- c }) })
	t.Cleanup(serving.Wait)
	return p
}

func (p *pair) connect(t *testing.T) (a, b *Conn) {
	a = must(p.a.Dial(t.Context(), "b", Entries))
	b = receive(t, p.accepted)
	t.Cleanup(func() {
		a.Close()
		b.Close()
	})
	return a, b
}

func (p *pair) raw(t *testing.T) net.Conn {
	c := must(net.Dial("tcp", p.addr))
	t.Cleanup(func() { c.Close() })
	_ = c.SetDeadline(time.Now().Add(patience / 2))
	return c
}

func TestFrames(t *testing.T) {
	t.Run("plain", func(t *testing.T) { testFrames(t, newPair(t, nil)) })
	t.Run("TLS", func(t *testing.T) { testFrames(t, newPair(t, withTLS)) })
}

func testFrames(t *testing.T, p *pair) {
	a, b := p.connect(t)
	if h := b.Remote; h.Node != "a" || h.Purpose != Entries || string(h.Opaque) != "id of a" {
		t.Errorf("b got %+v", h)
	}
	if h := a.Remote; h.Node != "b" || string(h.Opaque) != "id of b" {
		t.Errorf("a got %+v", h)
	}
	large := bytes.Repeat([]byte("x"), 1<<20)
	if err := a.Send(large, []byte("y")); err == nil {
		t.Error("a frame above the limit was sent")
	}
	go func() {
		_ = errors.Join(a.Send([]byte("one "), nil, []byte("frame")), a.Send(), a.Send(large))
		a.Close()
	}()
	var buf []byte
	for _, want := range [][]byte{[]byte("one frame"), nil, large} {
		if buf = must(b.Receive(buf)); !bytes.Equal(buf, want) {
			t.Errorf("got %d bytes, want %d", len(buf), len(want))
		}
	}
	if _, err := b.Receive(buf); err != io.EOF {
		t.Errorf("got %v at the end", err)
	}
}

func TestProgressIsReportedBeforeALargeFrameIsComplete(t *testing.T) {
	near, far := net.Pipe()
	defer near.Close()
	totals := make(chan int64, 100)
	c := &Conn{Stream: pipeStream{far}, maxFrameBytes: 1 << 20, OnProgress: func(totalBytes int64) { totals <- totalBytes }}
	go func() {
		defer close(totals)
		_, _ = c.Receive(nil)
	}()
	must(near.Write([]byte{0, 0, 16, 0})) // 1 MiB
	must(near.Write(make([]byte, frameStartBytes)))
	must(near.Write(make([]byte, 100)))
	must(near.Write(make([]byte, 50)))
	if first, second := receive(t, totals), receive(t, totals); first != 100 || second != 150 {
		t.Errorf("the totals are %d and %d, want 100 and 150", first, second)
	}
}

type pipeStream struct{ net.Conn }

func (pipeStream) CloseWrite() error   { return nil }
func (pipeStream) SetLinger(int) error { return nil }

func TestBrokenFrames(t *testing.T) {
	for sent, want := range map[string]string{
		"\xff\xff\xff\xff": "the limit is 1048576", "\x01\x00": "unexpected EOF", "\x01\x00\x00\x00": "unexpected EOF",
	} {
		a, b := newPair(t, nil).connect(t)
		must(a.Write([]byte(sent)))
		a.Close()
		if _, err := b.Receive(nil); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %q", sent, err, want)
		}
	}
}

func TestARelayCarriesRawBytes(t *testing.T) {
	p := newPair(t, nil)
	from := netip.MustParseAddrPort("[2001:db8::7]:4711")
	a := must(p.a.DialRelay(t.Context(), "b", from, true))
	must(a.Write([]byte("raw")))
	a.Close()
	b := receive(t, p.accepted)
	defer b.Close()
	if h, got := b.Remote, must(io.ReadAll(b.Stream)); h.Purpose != Relay || h.Client != from || !h.ClientTLS ||
		string(got) != "raw" {
		t.Errorf("got %q after %+v", got, h)
	}
}

func TestBothSidesLearnWhyAHandshakeIsRefused(t *testing.T) {
	other := func(Hello) error { return errors.New("another cluster") }
	for name, x := range map[string]struct {
		config func(a, b *Config)
		hello  func(*Hello)
		says   string
	}{
		"secret": {config: func(a, _ *Config) { a.Secret = []byte("guess") }, says: "--cluster-secret-file"},
		"secret with TLS": {
			config: func(a, b *Config) { a.Secret, a.TLS, b.TLS = []byte("guess"), true, true }, says: "--cluster-secret-file",
		},
		"dialer's TLS":     {config: func(a, _ *Config) { a.TLS = true }, says: "--cluster-tls"},
		"listener's TLS":   {config: func(_, b *Config) { b.TLS = true }, says: "--cluster-tls"},
		"segment size":     {config: func(a, _ *Config) { a.SegmentBytes *= 2 }, says: "--segment-size"},
		"same name":        {config: func(a, _ *Config) { a.Node = "b" }, says: "its own --node"},
		"dialer's check":   {config: func(a, _ *Config) { a.Check = other }, says: "another cluster"},
		"listener's check": {config: func(_, b *Config) { b.Check = other }, says: "another cluster"},
		"unlisted name":    {hello: func(h *Hello) { h.Node = "z" }, says: "does not list"},
		"address":          {hello: func(h *Hello) { h.To = "c" }, says: "correct the addresses"},
		"version":          {hello: func(h *Hello) { h.Version++ }, says: "version 2"},
		"group":            {hello: func(h *Hello) { h.Group++ }, says: "Raft group 1"},
		"purpose":          {hello: func(h *Hello) { h.Purpose = "x" }, says: "purpose"},
		"no client":        {hello: func(h *Hello) { h.Purpose = Relay }, says: "without its address"},
	} {
		t.Run(name, func(t *testing.T) {
			p := newPair(t, x.config)
			hello := p.a.hello("b", Control)
			if x.hello != nil {
				x.hello(&hello)
			}
			_, err := p.a.dial(t.Context(), hello)
			if _, ok := errors.AsType[*Refusal](err); !ok {
				t.Fatalf("got %v", err)
			}
			for _, text := range []string{err.Error(), receive(t, p.logA), receive(t, p.logB)} {
				if !strings.Contains(text, x.says) || strings.Contains(text, "cluster's secret") {
					t.Errorf("got %s, want %q", text, x.says)
				}
			}
			if len(p.accepted) > 0 {
				t.Error("the connection was handed over")
			}
		})
	}
}

func TestRefusalsAreRateLimited(t *testing.T) {
	p := newPair(t, func(a, _ *Config) { a.Secret = []byte("guess") })
	for range 30 {
		_, _ = p.a.Dial(t.Context(), "b", Control)
	}
	if n := len(p.logA); n == 0 || n > 10 {
		t.Errorf("%d lines for 30 refusals", n)
	}
}

func TestAClientOnThePeerPortIsToldWhereToGo(t *testing.T) {
	p := newPair(t, nil)
	_, err := client.Dial(t.Context(), p.addr, client.Options{DialFor: -1, ConnectTimeout: patience})
	if err == nil || !strings.Contains(err.Error(), "--listen") || !strings.Contains(receive(t, p.logB), "--listen") {
		t.Errorf("got %v", err)
	}
}

func TestOtherBytesAreRefusedAtOnce(t *testing.T) {
	start := magic + "\x00" + strings.Repeat("n", nonceBytes)
	for sent, says := range map[string]string{
		"GET / HTTP/1.1\r\n":       "not a leasemq node",
		"\x00":                     "not a leasemq node",
		"\x16\x03\x01":             "--tls-listen",
		start + "\xff\xff\xff\xff": "the limit is 16384",
	} {
		p := newPair(t, nil)
		c := p.raw(t)
		must(c.Write([]byte(sent)))
		if _, err := io.ReadAll(c); err != nil || !strings.Contains(receive(t, p.logB), says) {
			t.Errorf("%q: %v; want a log line with %q", sent, err, says)
		}
	}
}

func TestSilenceEndsAHandshake(t *testing.T) {
	l := must(net.Listen("tcp", "127.0.0.1:0")) // it accepts nothing
	defer l.Close()
	p := newPair(t, func(a, b *Config) {
		a.HandshakeTimeout, b.HandshakeTimeout, a.Members["b"] = time.Millisecond, time.Millisecond, l.Addr().String()
	})
	must(io.ReadAll(p.raw(t)))
	if _, err := p.a.Dial(t.Context(), "b", Control); err == nil || !strings.Contains(err.Error(), "node b") {
		t.Errorf("got %v", err)
	}
}

func TestSilentConnectionsLockNoNodeOut(t *testing.T) {
	var files syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files); err == nil && files.Cur < 3*maxHandshakes {
		t.Skipf("%d open files are too few for both ends of %d connections", files.Cur, maxHandshakes)
	}
	p := newPair(t, nil)
	oldest := p.raw(t)
	for range maxHandshakes - 1 {
		p.raw(t)
	}
	p.connect(t)
	must(io.ReadAll(oldest))
}

// readWriter is a Stream that can only read and write.
type readWriter struct {
	Stream
	r io.Reader
	w io.Writer
}

func (c readWriter) Read(b []byte) (int, error)  { return c.r.Read(b) }
func (c readWriter) Write(b []byte) (int, error) { return c.w.Write(b) }

// record returns what each side writes in a successful handshake.
func record(a, b *Endpoint) (fromA, fromB []byte) {
	var sentA, sentB bytes.Buffer
	x, y := net.Pipe()
	var answering sync.WaitGroup
	answering.Go(func() { must(b.answer(readWriter{nil, y, io.MultiWriter(y, &sentB)})) })
	must(a.greet(readWriter{nil, x, io.MultiWriter(x, &sentA)}, a.hello("b", Control)))
	answering.Wait()
	return sentA.Bytes(), sentB.Bytes()
}

func TestTheSecretIsNotSent(t *testing.T) {
	p := newPair(t, nil)
	fromA, fromB := record(p.a, p.b)
	if bytes.Contains(slices.Concat(fromA, fromB), p.a.config.Secret) {
		t.Error("the handshake contains the secret")
	}
}

func TestDialingAClientPort(t *testing.T) {
	a := newPair(t, nil).a
	_, err := a.greet(readWriter{nil, bytes.NewReader(goodbye("bad frame")), io.Discard}, a.hello("b", Control))
	if err == nil || !strings.Contains(err.Error(), "port for clients") {
		t.Errorf("got %v", err)
	}
}

// FuzzHandshake checks that no bytes pass without the secret, not even those of a recorded handshake, and that a
// message with a valid HMAC passes only with the right settings.
func FuzzHandshake(f *testing.F) {
	a, b := must(New(testConfig("a", "", io.Discard))), must(New(testConfig("b", "", io.Discard)))
	fromA, fromB := record(a, b)
	f.Add(fromA)
	f.Add(fromB)
	first := fromA[len(magic)+1+nonceBytes:]
	f.Add(first[4:][:binary.LittleEndian.Uint32(first)])
	f.Add([]byte(`{"hello":{"client":"no address"},"refusal":null}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		if _, err := b.answer(readWriter{nil, bytes.NewReader(data), io.Discard}); err == nil {
			t.Error("the listener has accepted it")
		}
		if _, err := a.greet(readWriter{nil, bytes.NewReader(data), io.Discard}, a.hello("b", Control)); err == nil {
			t.Error("the dialer has accepted it")
		}
		sender := handshake{secret: b.config.Secret}
		signed := slices.Concat(binary.LittleEndian.AppendUint32(nil, uint32(len(data))), data, sender.nextMAC(data))
		m, err := (&handshake{conn: readWriter{r: bytes.NewReader(signed)}, secret: b.config.Secret}).receive()
		if h := m.Hello; err == nil && b.check(h, false) == nil && (h.To != "b" || h.SegmentBytes != 1<<20) {
			t.Errorf("accepted %+v", h)
		}
	})
}
