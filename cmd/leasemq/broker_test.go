package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/client"
)

// held is a delivery and whose it is.
type held struct {
	*client.Delivery
	session *client.Session
}

// popOne takes one message; with invisible 0 for as long as the group says.
func popOne(t *testing.T, c *client.Client, group, topic string, invisible time.Duration) (*client.Session, held) {
	t.Helper()
	s, err := c.Register(within(t), group, client.RegisterOptions{Create: true})
	if err != nil {
		t.Fatal(err)
	}
	return s, popAgain(t, s, topic, invisible)
}

func popAgain(t *testing.T, s *client.Session, topic string, invisible time.Duration) held {
	t.Helper()
	batch, err := s.Pop(within(t), client.PopOptions{Topic: topic, Invisible: invisible, Await: patience / 2})
	if err != nil || len(batch.Deliveries) != 1 {
		t.Fatalf("pop gave %v, %v", batch, err)
	}
	return held{batch.Deliveries[0], s}
}

func TestLeasesSurviveKill(t *testing.T) {
	t.Parallel()
	const lease = 10 * time.Minute
	b := startBroker(t, t.TempDir(), "")
	at(t, b, "", "topic", "create", "t", "--queues", "1")
	at(t, b, "acked\nheld\nshort\n", "send", "--topic", "t")
	c := dial(t, b)
	s, acked := popOne(t, c, "g", "t", lease)
	if _, err := s.Ack(within(t), acked.Delivery); err != nil {
		t.Fatal(err)
	}
	kept := popAgain(t, s, "t", lease)
	short := popAgain(t, s, "t", 500*time.Millisecond)
	renew := client.Change{Receipt: kept.Receipt, Ordinal: 1, Cause: client.CauseRenew, Invisible: 2 * lease}
	if _, err := s.ChangeInvisible(within(t), []client.Change{renew}); err != nil {
		t.Fatal(err)
	}
	// Any gated call has its answer only when the grants above are committed.
	if _, err := c.ListTopics(within(t)); err != nil {
		t.Fatal(err)
	}
	b = restart(t, b)

	// The same session, over a new connection: the short lease ends by time, the long one keeps the rest of its own.
	again := popAgain(t, s, "t", lease)
	if body, _ := again.Body(); string(body) != "short" || again.Attempt != 2 || again.Token <= short.Token {
		t.Errorf("after the restart came %q, attempt %d, token %d after %d", body, again.Attempt, again.Token, short.Token)
	}
	results, err := s.ChangeInvisible(within(t), []client.Change{renew}) // done already: the same answer again
	if err != nil || results[0].Remaining > 2*lease || results[0].Remaining < lease {
		t.Errorf("the renewed lease has %v left (%v)", results[0].Remaining, err)
	}
	if _, err := s.Ack(within(t), kept.Delivery); err != nil {
		t.Errorf("the holder cannot ack after the restart: %v", err)
	}
	if _, err := s.Ack(within(t), again.Delivery); err != nil {
		t.Error(err)
	}
	if left := at(t, b, "", "pop", "--topic", "t", "--group", "g", "--until-empty"); left.stdout != "" {
		t.Errorf("acked messages came back: %q", left.stdout)
	}
}

func TestSecondBrokerOnADirectory(t *testing.T) {
	t.Parallel()
	b := startBroker(t, t.TempDir(), "")
	_, err := tryBroker(t, bench.ChildOptions{Dir: b.Dir})
	if err == nil || !strings.Contains(err.Error(), "exit status 1") ||
		!strings.Contains(err.Error(), fmt.Sprintf("in use by another leasemq broker (pid %d)", b.PID())) {
		t.Errorf("a second broker says: %v", err)
	}
	at(t, b, "x\n", "send", "--topic", "t") // the first one is well
}

func TestDataDirThatCannotBeMade(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	file, link := filepath.Join(dir, "file"), filepath.Join(dir, "link")
	if err := errors.Join(os.WriteFile(file, nil, 0o600), os.Symlink(filepath.Join(dir, "disk", "leasemq"), link)); err != nil {
		t.Fatal(err)
	}
	for data, says := range map[string]string{
		file:                     "that is a file, and a directory is needed",
		filepath.Join(file, "x"): file + " is a file, and a directory is needed",
		link:                     filepath.Join("disk", "leasemq") + ", which is not there: is its disk mounted?",
		filepath.Join(link, "x"): link + " is a link to ",
	} {
		r := leasemq(t, nil, "broker", "--listen", "127.0.0.1:0", "--data", data)
		if r.code != 2 || !strings.Contains(r.stderr, says) {
			t.Errorf("--data %s: exit code %d, %q; want 2 and %q", data, r.code, r.stderr, says)
		}
	}
}

func TestPortInUse(t *testing.T) {
	t.Parallel()
	b := startBroker(t, t.TempDir(), "")
	dir := t.TempDir()
	_, err := tryBroker(t, bench.ChildOptions{Dir: dir, Listen: b.Addr})
	if err == nil || !strings.Contains(err.Error(), "exit status 1") || !strings.Contains(err.Error(), b.Addr+" is in use by another process") {
		t.Errorf("a broker on a port in use says: %v", err)
	}
	startBroker(t, dir, "") // its directory is well
}

func TestOrderlyStop(t *testing.T) {
	t.Parallel()
	b := startBroker(t, t.TempDir(), "")
	at(t, b, "x\n", "send", "--topic", "t")
	c := dial(t, b)
	s, err := c.Register(within(t), "waiting", client.RegisterOptions{Create: true})
	if err != nil {
		t.Fatal(err)
	}
	waits := make(chan error, 1)
	parked := make(chan struct{})
	go func() {
		// The first pop makes the subscription, so that the second one has nothing to wait for but messages.
		_, err := s.Pop(within(t), client.PopOptions{Topic: "t", Start: client.StartLatest})
		close(parked)
		if err == nil {
			_, err = s.Pop(within(t), client.PopOptions{Topic: "t", Await: patience})
		}
		waits <- err
	}()
	<-parked
	awaitStat(t, dial(t, b), "pops_parked", 1)
	if err := b.Stop(patience); err != nil {
		t.Fatal(err)
	}
	if code := b.ExitCode(); code != exitOK {
		t.Errorf("exit code %d after SIGTERM", code)
	}
	if err := <-waits; !errors.Is(err, client.ErrDraining) && !errors.Is(err, client.ErrConnectionLost) {
		t.Errorf("the waiting pop ended with %v", err)
	}
	b = startBroker(t, b.Dir, b.Addr)
	if log := b.LastLines(); !strings.Contains(log, "clean_stop=true") {
		t.Errorf("the next start does not know of a clean stop:\n%s", log)
	}
	b = restart(t, b)
	if log := b.LastLines(); !strings.Contains(log, "clean_stop=false") {
		t.Errorf("the start after a kill takes it for a clean stop:\n%s", log)
	}
}

// brokerWithFaults starts a broker of which strace lets system calls fail, as inject says (-e inject). Without strace
// the test is skipped.
func brokerWithFaults(t *testing.T, dir, inject string) *bench.Child {
	t.Helper()
	strace, err := exec.LookPath("strace")
	if err != nil {
		t.Skip("no strace here to make system calls fail with")
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	// -D leaves the broker the direct child, so that it is the broker that is killed at the end of the test.
	call, _, _ := strings.Cut(inject, ":")
	b, err := tryBroker(t, bench.ChildOptions{
		Program: strace, Dir: dir,
		Command: []string{"-D", "-f", "-o", os.DevNull, "-e", "trace=" + call, "-e", "inject=" + inject, self, "broker"},
	})
	if err != nil {
		t.Skipf("processes cannot be traced here: %v", err)
	}
	return b
}

// A flush of the disk that fails ends the broker with code 3, after the clients were told; and what was
// acknowledged before is there at the next start. strace stands in for a broken disk.
func TestFlushFailureEndsTheBroker(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	b := brokerWithFaults(t, dir, "fdatasync:error=EIO:when=12+")

	at(t, b, "", "topic", "create", "t", "--queues", "1")
	acknowledged := 0
	var last result
	for ; acknowledged < 1000; acknowledged++ { // each send waits for a flush of its own
		last = leasemq(t, strings.NewReader(fmt.Sprintln(acknowledged)), "send", "--topic", "t", "--addr", b.Addr, "--timeout", "5s")
		if last.code != exitOK {
			break
		}
	}
	if last.code != exitOutcomeUnknown {
		t.Errorf("the send at the failure ended with code %d: %s", last.code, last.stderr)
	}
	if code := b.ExitCode(); code != exitStoreFailed {
		t.Errorf("the broker ended with code %d:\n%s", code, b.LastLines())
	}
	lines := strings.Split(b.LastLines(), "\n")
	if end := lines[len(lines)-1]; !strings.HasPrefix(end, "leasemq: the store failed") {
		t.Errorf("its last line is %q", end)
	}
	b = startBroker(t, dir, "")
	got := strings.Fields(at(t, b, "", "pop", "--topic", "t", "--group", "g", "--until-empty").stdout)
	if len(got) < acknowledged {
		t.Fatalf("%d messages of %d that were acknowledged are there", len(got), acknowledged)
	}
	for i, line := range got[:acknowledged] {
		if line != fmt.Sprint(i) {
			t.Fatalf("message %d is %q", i, line)
		}
	}
}

// Connections that the system cannot accept for a while do not end the broker.
func TestFailedAcceptDoesNotEndTheBroker(t *testing.T) {
	t.Parallel()
	b := brokerWithFaults(t, t.TempDir(), "accept4:error=ENFILE:when=2..4")
	at(t, b, "x\n", "send", "--topic", "t")
	if got := at(t, b, "", "pop", "--topic", "t", "--group", "g").stdout; got != "x\n" {
		t.Errorf("got %q", got)
	}
	// strace counts the calls of each thread, and lets its first one succeed. So it depends on the scheduler how many
	// connections it takes until three accepts have failed. Each command makes one.
	eventually(t, "three failed accepts are counted and logged", func() error {
		stats := object(t, at(t, b, "", "stats", "-o", "json").stdout)
		if failed, _ := stats["accepts_failed"].(float64); failed < 3 {
			return fmt.Errorf("%v failed accepts are counted", stats["accepts_failed"])
		}
		if log := b.LastLines(); !strings.Contains(log, "too many open files in system") {
			return fmt.Errorf("the log does not name the failure:\n%s", log)
		}
		return nil
	})
}
