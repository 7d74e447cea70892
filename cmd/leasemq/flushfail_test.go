package main

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/bench"
)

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
