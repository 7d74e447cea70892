package main

import (
	"context"
	"io"
	"net"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/protocol"
)

func TestExitCodes(t *testing.T) {
	b := startBroker(t, t.TempDir(), "")
	at(t, b, "x\n", "send", "--topic", "there")
	for _, c := range []struct {
		args string
		code int
		says string
	}{
		{"", exitUsage, "needs a command"},
		{"topic", exitUsage, "needs a command"},
		{"nonsense", exitUsage, "unknown command"},
		{"topic nonsense", exitUsage, "unknown command"},
		{"topic create", exitUsage, "arg"},
		{"topic list --nonsense", exitUsage, "unknown flag"},
		{"topic list -o yaml", exitUsage, "one of text, json"},
		{"pop --topic there", exitUsage, `"group" not set`},
		{"pop --topic there --group g --max 0", exitUsage, "at least 1"},
		{"broker --segment-size 1X", exitUsage, "256MiB"},
		{"broker --fsync sometimes", exitUsage, "always, interval, never"},
		{"broker --limit producer=5", exitUsage, "producers, sequences"},
		{"broker --limit topics=20000", exitUsage, "from 1 to 10000"},
		{"broker --limit topics", exitUsage, "topics=1000"},
		{"group create g --max-renewals -2", exitUsage, "-1 for any number"},
		{"topic --help", exitOK, ""},
		{"topic list", exitOK, ""},
		{"topic create there", exitError, "TOPIC_EXISTS"},
		{"topic create a%b", exitUsage, "INVALID"},
		{"topic delete nowhere", exitError, "TOPIC_NOT_FOUND"},
		{"topic delete thre", exitError, "did you mean there?"},
		{"delay list --topic thre", exitError, "did you mean there?"},
		{"group show nobody", exitError, "GROUP_NOT_FOUND"},
		{"peek --topic nowhere", exitError, "TOPIC_NOT_FOUND"},
		{"send --topic t --file /nonexistent/file", exitError, "no such file"},
	} {
		args := strings.Fields(c.args)
		if c.args != "" && args[0] != "broker" {
			args = append(args, "--addr", b.Addr)
		}
		r := leasemq(t, strings.NewReader(""), args...)
		if r.code != c.code || !strings.Contains(r.stderr, c.says) {
			t.Errorf("leasemq %s: exit code %d, not %d; %q in %q", c.args, r.code, c.code, c.says, r.stderr)
		}
	}
}

func TestNoBroker(t *testing.T) {
	addr := reservedAddr(t)
	r := withoutWaiting(t, "topic", "list", "--addr", addr, "--timeout", "4050ms") // ends between two dials
	if r.code != exitError || !strings.Contains(r.stderr, "refused") || !strings.Contains(r.stderr, "leasemq broker --listen "+addr+"\n") {
		t.Errorf("exit code %d, %s", r.code, r.stderr)
	}
}

// Another server at the address is named as the cause.
func TestNoBrokerButAnother(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	go func() {
		defer l.Close()
		if c, err := l.Accept(); err == nil {
			io.WriteString(c, "HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n")
			io.Copy(io.Discard, c) // until the client has seen it
			c.Close()
		}
	}()
	r := leasemq(t, nil, "topic", "list", "--addr", l.Addr().String())
	if r.code != exitError || !strings.Contains(r.stderr, "does not answer as a leasemq broker") {
		t.Errorf("exit code %d, %s", r.code, r.stderr)
	}
}

// Whoever does not answer may be a broker that hangs.
func TestBrokerThatDoesNotAnswer(t *testing.T) {
	t.Parallel() // it mostly waits

	l, err := net.Listen("tcp", "127.0.0.1:0") // nobody accepts
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	r := leasemq(t, nil, "topic", "list", "--timeout", "3s", "--addr", l.Addr().String())
	if r.code != exitError || !strings.Contains(r.stderr, "has not answered within 3s") || !strings.Contains(r.stderr, "a broker that hangs") {
		t.Errorf("exit code %d, %s", r.code, r.stderr)
	}
}

func TestLineThatCannotBeSent(t *testing.T) {
	b := startBroker(t, t.TempDir(), "")
	at(t, b, "", "topic", "create", "t", "--queues", "1")
	send := func(input string, args ...string) result {
		return leasemq(t, strings.NewReader(input), append([]string{"send", "--topic", "t", "--addr", b.Addr}, args...)...)
	}
	r := send("one\n" + strings.Repeat("x", 17<<20) + "\nthree\n")
	if r.code != exitError || !strings.Contains(r.stderr, "line 2 is longer than") || !strings.Contains(r.stderr, "sent 1 message: ") {
		t.Errorf("exit code %d, %s", r.code, r.stderr)
	}
	r = send("{\"body\":\"two\"}\n{\"boddy\":\"\"}\n", "--format", "jsonl")
	if r.code != exitError || !strings.Contains(r.stderr, "line 2: ") || !strings.Contains(r.stderr, "boddy") {
		t.Errorf("exit code %d, %s", r.code, r.stderr)
	}
	r = send("never\n", "--queue", "7", "-o", "json")
	if r.code != exitUsage || object(t, r.stdout)["failed"] != 1.0 {
		t.Errorf("exit code %d, %s %s", r.code, r.stdout, r.stderr)
	}
	if got := at(t, b, "", "pop", "--topic", "t", "--group", "g", "--until-empty").stdout; got != "one\ntwo\n" {
		t.Errorf("stored is %q", got)
	}
}

// A broker that dies with a SEND in its hands leaves the outcome unknown.
func TestUnknownOutcome(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	served := make(chan error, 1)
	go func() { served <- dieAtSend(l) }()
	r := leasemq(t, strings.NewReader("x\n"), "send", "--topic", "t", "--addr", l.Addr().String(), "--timeout", "1s", "-o", "json")
	if err := <-served; err != nil {
		t.Fatal(err)
	}
	if r.code != exitOutcomeUnknown || object(t, r.stdout)["unknown"] != 1.0 {
		t.Errorf("exit code %d, %s %s", r.code, r.stdout, r.stderr)
	}
}

// dieAtSend answers the HELLO of one connection and closes everything at its SEND.
func dieAtSend(l net.Listener) error {
	defer l.Close()
	c, err := l.Accept()
	if err != nil {
		return err
	}
	defer c.Close()
	for {
		head := make([]byte, protocol.HeaderBytes)
		if _, err := io.ReadFull(c, head); err != nil {
			return err
		}
		h, err := protocol.ParseHeader(head)
		if err != nil {
			return err
		}
		if _, err := io.CopyN(io.Discard, c, int64(h.BodyLen)); err != nil {
			return err
		}
		if h.Opcode == protocol.OpSend {
			return nil
		}
		answer := protocol.HelloAnswer{
			Version: protocol.Version, BrokerID: "test", Epoch: 1, CreditBytes: 4 << 20,
			MaxFrameBytes: protocol.MaxFrameBytes, MaxBodyBytes: protocol.MaxBodyBytes,
		}
		frame := protocol.BeginFrame(nil, protocol.Header{Opcode: h.Opcode, Flags: protocol.FlagAnswer, RequestID: h.RequestID})
		frame = answer.Append(frame)
		protocol.EndFrame(frame, 0)
		if _, err := c.Write(frame); err != nil {
			return err
		}
	}
}

// What was under way when a signal came is no news to who sent it.
func TestInterruptedPop(t *testing.T) {
	b := startBroker(t, t.TempDir(), "")
	at(t, b, "", "topic", "create", "t")
	at(t, b, "", "group", "create", "g")
	ctx, interrupt := context.WithCancel(context.Background())
	defer interrupt()
	var stdout, stderr strings.Builder
	code := make(chan int)
	go func() {
		code <- run(ctx, t, []string{"pop", "--topic", "t", "--group", "g", "--await", "1h", "--addr", b.Addr}, nil, &stdout, &stderr)
	}()
	for { // until it has a session
		r := at(t, b, "", "group", "show", "g", "-o", "json")
		if s, _ := object(t, r.stdout)["sessions"].([]any); len(s) > 0 {
			break
		}
	}
	interrupt()
	if c := <-code; c != exitError || stderr.String() != "leasemq: interrupted\n" {
		t.Errorf("exit code %d, %q", c, stderr.String())
	}
}

// A signal ends a send whose input is silent; what was read before is acknowledged.
func TestInterruptedSend(t *testing.T) {
	b := startBroker(t, t.TempDir(), "")
	input, feed := io.Pipe()
	defer feed.Close()
	ctx, interrupt := context.WithCancel(context.Background())
	go func() {
		io.WriteString(feed, "x\ny") // returns when both were read; y waits for the end of its line
		interrupt()
	}()
	var stdout, stderr strings.Builder
	code := run(ctx, t, []string{"send", "--topic", "t", "--addr", b.Addr}, input, &stdout, &stderr)
	if code != exitError || !strings.Contains(stderr.String(), "interrupted") {
		t.Errorf("exit code %d, %s", code, stderr.String())
	}
}
