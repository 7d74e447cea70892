package main

import (
	"io"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/testing/testwait"
	"github.com/leasemq/leasemq/protocol"
)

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
	b := startBroker(t, t.TempDir(), "")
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
		commandLine(t, b, "pop --topic t --group g --tag wanted")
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
			if _, err := c.FenceSession(within(t), "g", s.ID()); err != nil {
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
