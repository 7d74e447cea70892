package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"runtime/debug"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/testing/logtest"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/internal/testing/testwait"
	"github.com/leasemq/leasemq/protocol"
)

// awkwardText is a text of many lines, among them all that line readers stumble over; its last line lacks a newline.
func awkwardText(lines int) string {
	random := rand.New(rand.NewPCG(7, 7))
	var b strings.Builder
	b.WriteString("\n\n \nplain\r\n\x00\xff\xfe\n")
	b.WriteString(strings.Repeat("long ", 200_000) + "\n") // over the reader's buffer, over the compression threshold
	for i := range lines {
		fmt.Fprintf(&b, "line %d %x\n", i, random.Uint64())
		if i%50 == 0 {
			b.WriteString("the same line\n")
		}
	}
	b.WriteString("no newline behind this")
	return b.String()
}

func TestTextComesBackInOrderAfterKill(t *testing.T) {
	t.Parallel()
	text := awkwardText(20_000)
	b := startBroker(t, testdir.New(t), "")
	at(t, b, "", "topic", "create", "lines", "--queues", "1")
	sent := at(t, b, text, "send", "--topic", "lines")
	if want := fmt.Sprintf("sent %d messages", strings.Count(text, "\n")+1); !strings.HasPrefix(sent.stderr, want) {
		t.Errorf("%q does not begin with %q", sent.stderr, want)
	}
	b = restart(t, b)
	if got := at(t, b, "", "pop", "--topic", "lines", "--group", "g", "--until-empty"); got.stdout != text+"\n" {
		t.Fatalf("%d bytes came back of %d, or others", len(got.stdout), len(text)+1)
	}
	again := at(t, b, "", "pop", "--topic", "lines", "--group", "g", "--until-empty")
	if again.stdout != "" || !strings.HasPrefix(again.stderr, "0 messages; nothing more is ready, 0 are leased, 0 are retrying") {
		t.Errorf("a second pop gave %q, and says %q", again.stdout, again.stderr)
	}
	if other := at(t, b, "", "pop", "--topic", "lines", "--group", "other", "--create", "--until-empty"); other.stdout != text+"\n" {
		t.Error("another group does not see every message")
	}
}

// A pop that gets nothing says so, and names the messages that are there and not visible.
func TestPopOfNothingSaysWhy(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "topic", "create", "t")
		pop := []string{"pop", "--topic", "t", "--group", "g"}
		if r := at(t, b, "", pop...); r.stdout != "" || !strings.HasSuffix(r.stderr, "0 messages; nothing more is ready, 0 are leased, 0 are retrying\n") {
			t.Errorf("an empty topic: %q, %q", r.stdout, r.stderr)
		}
		at(t, b, "", "send", "--topic", "t", "--delay", "1h", "x")
		if r := at(t, b, "", pop...); !strings.Contains(r.stderr, "; 1 delayed: leasemq delay list --topic t") {
			t.Errorf("a delayed message: %q", r.stderr)
		}
		at(t, b, "", "send", "--topic", "t", "x")
		if r := at(t, b, "", pop...); r.stdout != "x\n" || r.stderr != "" {
			t.Errorf("a message: %q, %q", r.stdout, r.stderr)
		}
	})
}

func TestTextComesBackAsAMultisetFromEightQueues(t *testing.T) {
	t.Parallel()
	text := awkwardText(20_000)
	b := startBroker(t, testdir.New(t), "", "--fsync", "interval")
	at(t, b, text, "send", "--topic", "lines") // which makes the topic
	b = restart(t, b)
	got := at(t, b, "", "pop", "--topic", "lines", "--group", "g", "--until-empty")
	have, want := strings.Split(got.stdout, "\n"), strings.Split(text+"\n", "\n")
	slices.Sort(have)
	slices.Sort(want)
	if !slices.Equal(have, want) {
		t.Fatalf("%d lines came back of %d, or others", len(have), len(want))
	}
	for _, row := range strings.Split(strings.TrimSpace(at(t, b, "", "topic", "list").stdout), "\n")[1:] {
		if f := strings.Fields(row); f[0] != "lines" || f[1] != "8" || f[2] != fmt.Sprint(len(want)-1) {
			t.Errorf("topic list says %q", row)
		}
	}
}

func TestMessagesAsJSONComeBackWhole(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "topic", "create", "t", "--queues", "1")
		input := `{"key":"k","tag":"red","order_key":"o","properties":{"b":"2","a":"1"},"body":"two\nlines <&>"}

{"tag":"blue","body_base64":"AP8="}
{}
`
		at(t, b, input, "send", "--topic", "t", "--format", "jsonl")
		got := at(t, b, "", "pop", "--topic", "t", "--group", "g", "--until-empty", "-o", "json").stdout
		lines := strings.Split(strings.TrimSuffix(got, "\n"), "\n")
		if len(lines) != 3 {
			t.Fatalf("got %d lines: %s", len(lines), got)
		}
		first, second, third := object(t, lines[0]), object(t, lines[1]), object(t, lines[2])
		for name, want := range map[string]any{
			"topic": "t", "offset": 0.0, "key": "k", "tag": "red", "order_key": "o", "attempt": 1.0,
			"body": "two\nlines <&>",
		} {
			if first[name] != want {
				t.Errorf("%s is %v, not %v", name, first[name], want)
			}
		}
		if p, _ := first["properties"].(map[string]any); len(p) != 2 || p["a"] != "1" || p["b"] != "2" {
			t.Errorf("properties are %v", first["properties"])
		}
		if _, isText := first["token"].(string); !isText {
			t.Errorf("token is %v, not a string", first["token"])
		}
		if second["body_base64"] != "AP8=" || second["body"] != nil {
			t.Errorf("bytes that are no text came as %v", second)
		}
		if third["body"] != "" {
			t.Errorf("an empty message came as %v", third)
		}
		if red := at(t, b, "", "pop", "--topic", "t", "--group", "reds", "--create", "--tag", "red", "--until-empty"); red.stdout != "two\nlines <&>\n" {
			t.Errorf("the filter gave %q", red.stdout)
		}
		peeked := at(t, b, "", "peek", "--topic", "t", "--offset", "1", "--max", "1", "-o", "json")
		if p := object(t, peeked.stdout); p["tag"] != "blue" || p["offset"] != 1.0 || p["token"] != nil {
			t.Errorf("peek gave %v", p)
		}
		if text := at(t, b, "", "peek", "--topic", "t", "--offset", "2"); text.stdout != "2\t\n" {
			t.Errorf("peek gave %q", text.stdout)
		}
	})
}

// brokenPipe takes some bytes and then fails, as an output that somebody has closed.
type brokenPipe struct{ left int }

func (w *brokenPipe) Write(b []byte) (int, error) {
	if w.left -= len(b); w.left < 0 {
		return 0, errors.New("nobody reads any more")
	}
	return len(b), nil
}

func TestWhatCouldNotBePrintedIsNotAcked(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "topic", "create", "t", "--queues", "1")
		at(t, b, "first\nsecond\nthird\n", "send", "--topic", "t")
		pop := []string{"pop", "--topic", "t", "--group", "g", "--addr", b.Addr}

		one := leasemq(t, nil, pop...)
		if one.stdout != "first\n" {
			t.Fatalf("a pop without --max gave %q", one.stdout)
		}
		var stderr strings.Builder
		code := run(context.Background(), t, append(pop, "--until-empty"), nil, &brokenPipe{left: 3}, &stderr)
		if code != exitError || !strings.Contains(stderr.String(), "nobody reads any more") {
			t.Fatalf("exit code %d, %s", code, stderr.String())
		}
		if rest := leasemq(t, nil, append(pop, "--until-empty")...); rest.stdout != "second\nthird\n" {
			t.Errorf("what could not be printed came back as %q (%s)", rest.stdout, rest.stderr)
		}
	})
}

func TestUntilEmptyCountsWhatOthersHold(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "topic", "create", "t", "--queues", "1")
		at(t, b, "1\n2\n3\n4\n", "send", "--topic", "t")
		s, held := popOne(t, dial(t, b), "g", "t", 0)
		_, back := popOne(t, dial(t, b), "g", "t", 0)
		if err := back.session.Release(within(t), back.Delivery, patience); err != nil {
			t.Fatal(err)
		}
		got := at(t, b, "", "pop", "--topic", "t", "--group", "g", "--until-empty")
		if got.stdout != "3\n4\n" || !strings.HasPrefix(got.stderr, "2 messages; nothing more is ready, 1 is leased, 1 is retrying") {
			t.Errorf("got %q, and %q", got.stdout, got.stderr)
		}
		if _, err := s.Ack(within(t), held.Delivery); err != nil {
			t.Error(err)
		}
	})
}

var popUntilEmpty = []string{"pop", "--topic", "t", "--group", "g", "--until-empty"}

// The broker answers a repeated pop with EMPTY if the leases of its lost answer have expired.
func TestUntilEmptyContinuesAfterALostAnswer(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, numbered(8), "send", "--topic", "t")
		b.server.Drop(brokertest.ToClients, protocol.OpPop, 1)
		time.AfterFunc(3*time.Second, b.server.CutAll)
		got := at(t, b, "", append(popUntilEmpty, "--invisible", "1s")...)
		if n := strings.Count(got.stdout, "\n"); n != 8 {
			t.Errorf("%d of 8 messages were printed: %s", n, got.stderr)
		}
	})
}

func TestPopDoesNotDenyReadyMessagesThatItHasNotGot(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		commandLine(t, b, "topic create t")
		commandLine(t, b, "group create g") // for a new group, pop would ask for the backlog earlier
		b.server.Drop(brokertest.ToBroker, protocol.OpListBacklog, 1)
		time.AfterFunc(time.Second, func() { // between the last pop and the note
			at(t, b, numbered(3), "send", "--topic", "t")
			b.server.CutAll()
		})
		if got := at(t, b, "", popUntilEmpty...); !strings.Contains(got.stderr, "3 are ready but not delivered") {
			t.Errorf("the note is %q", got.stderr)
		}
	})
}

func TestPlainPopDoesNotConfirmAnEmptyAnswer(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const await = 2 * time.Second
		b := newBroker(t)
		commandLine(t, b, "topic create t")
		// The first pop is waiting in the broker by then. A second pop would never be answered.
		time.AfterFunc(await/2, func() { b.server.Drop(brokertest.ToBroker, protocol.OpPop, -1) })
		began := time.Now()
		commandLine(t, b, "pop --topic t --group g --await "+await.String())
		if took := time.Since(began).Round(time.Second); took != await {
			t.Errorf("the command took %v with --await %v", took, await)
		}
	})
}

func TestUntilEmptyPrintsMessagesThatExpiredBehindASlowReader(t *testing.T) {
	t.Parallel()
	if !hasUnread {
		t.Skip("this system does not tell how much of a pipe was read")
	}
	b := startBroker(t, testdir.New(t), "")
	at(t, b, "", "topic", "create", "t", "--queues", "1")
	at(t, b, numbered(3), "send", "--topic", "t")
	from, to, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer from.Close()
	var stderr strings.Builder
	ended := make(chan int, 1)
	go func() {
		defer to.Close()
		ended <- run(within(t), t, append(popUntilEmpty, "--invisible", "300ms", "--addr", b.Addr), nil, to, &stderr)
	}()
	c := dial(t, b)
	testwait.Until(t, "leases expire while the pipe is unread", func() bool {
		if n, _ := unread(int(from.Fd())); n == 0 {
			return false
		}
		rows, err := c.Backlog(within(t), client.BacklogFilter{Topic: "t", Group: "g"})
		return err == nil && len(rows) == 1 && rows[0].Leased == 0
	})
	out, err := io.ReadAll(from)
	<-ended // on a busy machine, an ack may be too late for the short lease, so the exit code varies
	for line := range strings.Lines(numbered(3)) {
		if !strings.Contains(string(out), line) {
			t.Errorf("%q is missing in %q: %v, %s", line, out, err, &stderr)
		}
	}
}

func TestUntilEmptyNamesTheLimitOnLeases(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		commandLine(t, b, "topic create t --queues 1")
		commandLine(t, b, "group create g --max-in-flight 1")
		at(t, b, numbered(9), "send", "--topic", "t")
		popOne(t, dial(t, b), "g", "t", 0)
		if got := at(t, b, "", popUntilEmpty...); !strings.Contains(got.stderr, "--max-in-flight allows, 8 are ready") {
			t.Errorf("the note is %q", got.stderr)
		}
	})
}

func TestUntilEmptyNamesNoLimitIfNothingIsReady(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		commandLine(t, b, "topic create t --queues 1")
		commandLine(t, b, "group create g --max-in-flight 1")
		at(t, b, numbered(1), "send", "--topic", "t")
		popOne(t, dial(t, b), "g", "t", 0)
		if got := at(t, b, "", popUntilEmpty...); !strings.Contains(got.stderr, "nothing more is ready, 1 is leased") {
			t.Errorf("the note is %q", got.stderr)
		}
	})
}

// At the limit on leases, no pop skips the messages that the filter excludes, so the broker counts them as ready.
func TestUntilEmptyGivesAnUpperBoundWithATagFilter(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		commandLine(t, b, "topic create t --queues 1")
		commandLine(t, b, "group create g --max-in-flight 1")
		commandLine(t, b, "pop --topic t --group g --tag wanted --create")
		at(t, b, numbered(1), "send", "--topic", "t", "--tag", "wanted")
		at(t, b, numbered(8), "send", "--topic", "t", "--tag", "other")
		popOne(t, dial(t, b), "g", "t", 0)
		for _, args := range [][]string{popUntilEmpty, append(popUntilEmpty, "--tag", "wanted")} {
			if got := at(t, b, "", args...); !strings.Contains(got.stderr, "allows, at most 8 are ready") {
				t.Errorf("the note of %q is %q", args, got.stderr)
			}
		}
	})
}

func TestPopNamesTheBrokersReasonBeforeTheRate(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		commandLine(t, b, "group create g --max-rate 100")
		p := popping{client: dial(t, b), flags: &popFlags{}}
		p.flags.group = "g"
		row := client.Backlog{Ready: 1, AtRate: true}
		row.Holdups = row.Holdups.With(client.Holdup{Cause: "disk", Name: "a full disk"}, client.Holdup{Cause: "rate"})
		if got := p.holdupNote(t.Context(), &row); got != "held up by a full disk" {
			t.Errorf("the note is %q", got)
		}
	})
}

func TestUntilEmptyNamesWaitingSuspects(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		commandLine(t, b, "topic create t --queues 1")
		at(t, b, numbered(2), "send", "--topic", "t")
		c := dial(t, b)
		for range 2 {
			s, err := c.Register(within(t), "g", client.RegisterOptions{Create: true})
			if err != nil {
				t.Fatal(err)
			}
			if batch, err := s.Pop(within(t), client.PopOptions{Topic: "t", Max: 2}); err != nil || len(batch.Deliveries) != 2 {
				t.Fatalf("pop gave %v, %v", batch, err)
			}
			if _, err := admin.FenceSession(within(t), c, "g", s.ID()); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Minute)
		}
		got := at(t, b, "", append(popUntilEmpty, "--no-ack")...)
		if !strings.Contains(got.stderr, "must run alone in a consumer, 1 is ready") {
			t.Errorf("the note is %q", got.stderr)
		}
	})
}

func TestUntilEmptyNamesTheLimitOfNoAck(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, numbered(maxSessionLeases+8), "send", "--topic", "t")
		got := at(t, b, "", append(popUntilEmpty, "--no-ack")...)
		if !strings.Contains(got.stderr, "stopped after 4096 messages") {
			t.Errorf("%d lines, and the note %q", strings.Count(got.stdout, "\n"), got.stderr)
		}
	})
}

func TestUntilEmptyDoesNotCallReleasedJobsRetrying(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, numbered(3), "send", "--topic", "t")
		commandLine(t, b, "pop --topic t --group g --max 3 --no-ack")
		commandLine(t, b, "group pause g")
		if got := at(t, b, "", popUntilEmpty...); !strings.Contains(got.stderr, "3 are ready, 0 are leased, 0 are retrying") {
			t.Errorf("the note is %q", got.stderr)
		}
	})
}

// --await is kept though one pop waits no longer than the protocol allows.
func TestLongAwait(t *testing.T) {
	t.Parallel()
	for _, x := range []struct{ await, comes, takes time.Duration }{
		{0, time.Hour, 0}, {time.Minute, time.Hour, time.Minute}, {11 * time.Minute, time.Hour, 11 * time.Minute},
		{11 * time.Minute, 7 * time.Minute, 7 * time.Minute}, {time.Hour, 0, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			batch, err := awaitMessages(x.await, func(await time.Duration) (*client.Batch, error) {
				await = min(await, protocol.MaxAwaitMs*time.Millisecond)
				if left := x.comes - time.Since(began); left <= await {
					time.Sleep(max(left, 0))
					return &client.Batch{Deliveries: make([]*client.Delivery, 1)}, nil
				}
				time.Sleep(await)
				return &client.Batch{}, nil
			})
			if took := time.Since(began); err != nil || took != x.takes || (len(batch.Deliveries) == 1) != (x.comes == x.takes) {
				t.Errorf("--await %v with a message after %v: %d messages after %v, %v", x.await, x.comes, len(batch.Deliveries), took, err)
			}
		})
	}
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

// The pop for the next batch overlaps with the flush of an ack, but a kill must repeat no more than one batch.
func TestPopLeasesButDoesNotPrintTheNextBatchDuringAnAck(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const rest = 10
		b := newBroker(t)
		at(t, b, numbered(protocol.MaxPopMessages+rest), "send", "--topic", "t")
		b.server.Hold(brokertest.ToClients, protocol.OpAck)
		var stdout logtest.Buffer
		exited := make(chan int)
		go func() {
			exited <- run(t.Context(), t, append(popUntilEmpty, "--addr", b.Addr), nil, &stdout, io.Discard)
		}()
		time.Sleep(time.Second)
		rows, err := dial(t, b).Backlog(within(t), client.BacklogFilter{Topic: "t", Group: "g"})
		if err != nil || len(rows) != 1 || rows[0].Leased != rest {
			t.Errorf("the backlog during the ack is %+v, %v", rows, err)
		}
		if n := strings.Count(stdout.String(), "\n"); n != protocol.MaxPopMessages {
			t.Errorf("%d messages were printed before the first ack was answered", n)
		}
		b.server.Pass(brokertest.ToClients, protocol.OpAck)
		if code, n := <-exited, strings.Count(stdout.String(), "\n"); code != 0 || n != protocol.MaxPopMessages+rest {
			t.Errorf("exit code %d after %d messages", code, n)
		}
		if again := at(t, b, "", popUntilEmpty...); again.stdout != "" {
			t.Errorf("these messages were not acked: %q", again.stdout)
		}
	})
}

// GOMEMLIMIT is global, so this test cannot use simulate, which makes it parallel.
func TestPopAwaitsTheEndOfAHoldOnNewKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(time.Until(simulationStart))
		networks.set(t, new(network))
		const memoryBytes, numKeys = 4 << 20, 6000 // about 4,400 keys fit
		b := func() *simulatedBroker {
			defer debug.SetMemoryLimit(debug.SetMemoryLimit(memoryBytes))
			return newBroker(t)
		}()
		var jobs strings.Builder
		for key := range numKeys {
			fmt.Fprintf(&jobs, `{"body":"x","order_key":"%d"}`+"\n", key)
		}
		at(t, b, "", "group", "create", "g", "--max-key-rate", "1/5s")
		at(t, b, jobs.String(), "send", "--topic", "t", "--format", "jsonl")
		r := at(t, b, "", "pop", "--topic", "t", "--group", "g", "--until-empty", "--await", "10s")
		if n := strings.Count(r.stdout, "\n"); n != numKeys {
			t.Errorf("pop has printed %d messages, want %d", n, numKeys)
		}
		if !strings.Contains(b.log.String(), "keys with recent starts or bookings") {
			t.Error("the keys have not reached the limit")
		}
	})
}
