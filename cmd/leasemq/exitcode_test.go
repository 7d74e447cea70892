package main

import (
	"context"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/protocol"
)

func TestExitCodes(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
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
	})
}

func TestNoBroker(t *testing.T) {
	t.Parallel()
	addr := reservedAddr(t)
	r := withoutWaiting(t, "topic", "list", "--addr", addr, "--timeout", "4050ms") // ends between two dials
	if r.code != exitError || !strings.Contains(r.stderr, "refused") || !strings.Contains(r.stderr, "leasemq broker --listen "+addr+"\n") {
		t.Errorf("exit code %d, %s", r.code, r.stderr)
	}
}

// Another server at the address is named as the cause.
func TestNoBrokerButAnother(t *testing.T) {
	simulate(t, func(t *testing.T) {
		addr := fakeServer(t, func(c net.Conn) {
			go io.WriteString(c, "HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n")
			io.Copy(io.Discard, c) // until the client has seen it
		})
		r := leasemq(t, nil, "topic", "list", "--addr", addr)
		if r.code != exitError || !strings.Contains(r.stderr, "does not answer as a leasemq broker") {
			t.Errorf("exit code %d, %s", r.code, r.stderr)
		}
	})
}

// Whoever does not answer may be a broker that hangs.
func TestBrokerThatDoesNotAnswer(t *testing.T) {
	simulate(t, func(t *testing.T) {

		addr := fakeServer(t, func(c net.Conn) { io.Copy(io.Discard, c) })
		r := leasemq(t, nil, "topic", "list", "--timeout", "3s", "--addr", addr)
		if r.code != exitError || !strings.Contains(r.stderr, "has not answered within 3s") || !strings.Contains(r.stderr, "a broker that hangs") {
			t.Errorf("exit code %d, %s", r.code, r.stderr)
		}
	})
}

func TestSendGivesUpOnlyIfTheBrokerAnswersNothing(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "topic", "create", "t")
		send := func() result {
			b.server.Hold(brokertest.ToClients, protocol.OpSend)
			defer time.AfterFunc(20*time.Second, func() { b.server.Pass(brokertest.ToClients, protocol.OpSend) }).Stop()
			return leasemq(t, nil, "send", "--topic", "t", "--timeout", "3s", "--addr", b.Addr, "x")
		}
		if r := send(); r.code != 0 {
			t.Errorf("a slow send: exit code %d, %s", r.code, r.stderr)
		}
		b.server.Hold(brokertest.ToClients, protocol.OpPeek)
		if r := send(); r.code != exitOutcomeUnknown || !strings.Contains(r.stderr, "has not answered within 3s") {
			t.Errorf("a stalled broker: exit code %d, %s", r.code, r.stderr)
		}
	})
}

func TestPauseOfZeroEndsThePause(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "x\n", "send", "--topic", "t")
		at(t, b, "", "group", "create", "g", "--pause", "forever")
		at(t, b, "", "group", "update", "g", "--pause", "0")
		if r := leasemq(t, nil, "pop", "--topic", "t", "--group", "g", "--addr", b.Addr); r.stdout != "x\n" {
			t.Errorf("the group delivers %q; %s", r.stdout, r.stderr)
		}
	})
}

func TestLineThatCannotBeSent(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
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
	})
}

// A broker that dies with a SEND in its hands leaves the outcome unknown.
func TestUnknownOutcome(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		b.server.Drop(brokertest.ToClients, protocol.OpSend, -1)
		ended := make(chan result, 1)
		go func() {
			ended <- leasemq(t, strings.NewReader("x\n"), "send", "--topic", "t", "--addr", b.Addr, "--timeout", "1s", "-o", "json")
		}()
		awaitStat(t, dial(t, b), "messages_sent", 1)
		b.crash()
		r := <-ended
		if r.code != exitOutcomeUnknown || object(t, r.stdout)["unknown"] != 1.0 {
			t.Errorf("exit code %d, %s %s", r.code, r.stdout, r.stderr)
		}
	})
}

// What was under way when a signal came is no news to who sent it.
func TestInterruptedPop(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "topic", "create", "t")
		at(t, b, "", "group", "create", "g")
		ctx, interrupt := context.WithCancel(context.Background())
		defer interrupt()
		var stdout, stderr strings.Builder
		code := make(chan int)
		go func() {
			code <- run(ctx, t, []string{"pop", "--topic", "t", "--group", "g", "--await", "1h", "--addr", b.Addr}, nil, &stdout, &stderr)
		}()
		awaitStat(t, dial(t, b), "pops_parked", 1)
		interrupt()
		if c := <-code; c != exitError || stderr.String() != "leasemq: interrupted\n" {
			t.Errorf("exit code %d, %q", c, stderr.String())
		}
	})
}

// A signal ends a send whose input is silent; what was read before is acknowledged.
func TestInterruptedSend(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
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
	})
}
