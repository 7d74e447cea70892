package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/internal/testing/testwait"
)

// numbered is so many lines, each with its number.
func numbered(lines int) string {
	var b strings.Builder
	for i := range lines {
		fmt.Fprintf(&b, "line %d\n", i+1)
	}
	return b.String()
}

// shell runs a line in which "$0" is leasemq and $1 the address of b.
func shell(t *testing.T, b *bench.Child, line string) (stdout, stderr string) {
	t.Helper()
	testsize.NeedPrograms(t, "sh")
	program, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	var out, errs strings.Builder
	c := exec.CommandContext(t.Context(), "sh", "-c", line, program, b.Addr)
	c.Stdout, c.Stderr = &out, &errs
	if err := c.Run(); err != nil {
		t.Fatalf("%s: %v\n%s", line, err, errs.String())
	}
	return out.String(), errs.String()
}

// A reader of a pipe that stops early has used what it has read, and the rest comes again.
func TestReaderOfAPipeThatStopsEarly(t *testing.T) {
	t.Parallel()
	if !hasUnread {
		t.Skip("this system does not tell how much of a pipe was read")
	}
	const pop = `{ "$0" pop --addr $1 --topic t --group g --until-empty; echo ended with $? >&2; } | `
	for _, reader := range []struct {
		line string
		uses int
	}{{"head -3", 3}, {"sed 20q", 20}, {"true", 0}, {"{ read -r a; read -r b; echo x; echo x; }", 2}, {"{ sleep 0.1; head -1; }", 1}} {
		b := startBroker(t, testdir.New(t), "")
		at(t, b, "", "topic", "create", "t", "--queues", "1")
		at(t, b, "", "group", "create", "g")
		at(t, b, numbered(1000), "send", "--topic", "t")
		stdout, stderr := shell(t, b, pop+reader.line)
		if got := strings.Count(stdout, "\n"); got != reader.uses || stderr != "ended with 0\n" {
			t.Errorf("%s: %d lines, and %q", reader.line, got, stderr)
		}
		left := strings.SplitAfter(at(t, b, "", "pop", "--topic", "t", "--group", "g", "--until-empty").stdout, "\n")
		want := strings.SplitAfter(numbered(1000), "\n")[reader.uses:]
		slices.Sort(left)
		slices.Sort(want)
		if !slices.Equal(left, want) {
			t.Errorf("%s used %d messages, and %d came again, not %d", reader.line, reader.uses, len(left)-1, len(want)-1)
		}
	}
}

// Where many messages are written at a time some may come twice, and none is lost.
func TestReaderOfAPipeThatStopsLate(t *testing.T) {
	t.Parallel()
	b := startBroker(t, testdir.New(t), "", "--fsync", "interval")
	// On a busy machine every reader looks slow, and gets one message for each turn on a CPU.
	uses := testsize.Choose(3, 3, 20) * stepShare
	all := uses + uses/2
	at(t, b, "", "topic", "create", "t", "--queues", "1")
	at(t, b, numbered(all), "send", "--topic", "t")
	shell(t, b, fmt.Sprintf(`"$0" pop --addr $1 --topic t --group g --until-empty | head -%d >/dev/null`, uses))
	left := at(t, b, "", "pop", "--topic", "t", "--group", "g", "--until-empty").stdout
	came := map[string]bool{}
	for line := range strings.Lines(left) {
		came[line] = true
	}
	for i := uses; i < all; i++ {
		if !came[fmt.Sprintf("line %d\n", i+1)] {
			t.Fatalf("line %d is lost", i+1)
		}
	}
	if again := strings.Count(left, "\n") - (all - uses); again > uses/stepShare+1 {
		t.Errorf("%d lines came again though they were used", again)
	}
	all2, _ := shell(t, b, `"$0" pop --addr $1 --topic t --group other --create --until-empty | cat`)
	if all2 != numbered(all) {
		t.Errorf("a reader of everything got %d bytes, not %d, or others", len(all2), len(numbered(all)))
	}
	if again := at(t, b, "", "pop", "--topic", "t", "--group", "other"); again.stdout != "" {
		t.Errorf("%q came again", again.stdout)
	}
}

// What a slow reader has read is acked while it works on it, not when it comes back.
func TestSlowReaderOfAPipe(t *testing.T) {
	t.Parallel()
	if !hasUnread {
		t.Skip("this system does not tell how much of a pipe was read")
	}
	b := startBroker(t, testdir.New(t), "")
	at(t, b, "", "topic", "create", "t", "--queues", "1")
	at(t, b, "a\nb\nc\n", "send", "--topic", "t")
	from, to, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer from.Close()
	ended := make(chan int, 1)
	go func() {
		defer to.Close()
		ended <- run(within(t), t, []string{"pop", "--topic", "t", "--group", "g", "--until-empty", "--addr", b.Addr}, nil, to, &strings.Builder{})
	}()
	lines := bufio.NewReaderSize(from, 16)
	if first, err := lines.ReadString('\n'); err != nil || first != "a\n" {
		t.Fatalf("%q, %v", first, err)
	}
	c := dial(t, b)
	testwait.Until(t, "the message that was read is acked", func() bool {
		g, err := c.ShowGroup(within(t), "g")
		return err == nil && len(g.Cursors) == 1 && g.Cursors[0].Settled == 1
	})
	from.Close()
	if code := <-ended; code != exitOK {
		t.Errorf("exit code %d", code)
	}
	if left := at(t, b, "", "pop", "--topic", "t", "--group", "g", "--until-empty").stdout; len(left) != 4 {
		t.Errorf("came again: %q", left)
	}
}

// A signal ends the command when the reader has what was written; that does not come again.
func TestInterruptedPopIntoAPipe(t *testing.T) {
	t.Parallel()
	b := startBroker(t, testdir.New(t), "", "--fsync", "interval")
	at(t, b, "", "topic", "create", "t", "--queues", "1")
	at(t, b, numbered(5000), "send", "--topic", "t")
	for n := range 10 {
		group := fmt.Sprint("g", n)
		from, to, err := os.Pipe()
		if err != nil {
			t.Fatal(err)
		}
		ctx, interrupt := context.WithCancel(within(t))
		ended := make(chan int, 1)
		go func() {
			defer to.Close()
			ended <- run(ctx, t, []string{"pop", "--topic", "t", "--group", group, "--create", "--until-empty", "--addr", b.Addr}, nil, to, &strings.Builder{})
		}()
		read, lines := 0, bufio.NewScanner(from)
		for lines.Scan() {
			if read++; read == 10*n+1 {
				interrupt()
			}
		}
		interrupt()
		from.Close()
		if code := <-ended; code != exitError {
			t.Errorf("exit code %d", code)
		}
		left := strings.Count(at(t, b, "", "pop", "--topic", "t", "--group", group, "--until-empty").stdout, "\n")
		if read+left != 5000 {
			t.Errorf("%d were read, and %d are left of 5000", read, left)
		}
	}
}

func TestPopWithoutAck(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "topic", "create", "t", "--queues", "1")
		at(t, b, numbered(600), "send", "--topic", "t")
		for range 2 {
			got := at(t, b, "", "pop", "--topic", "t", "--group", "g", "--until-empty", "--no-ack")
			if n := strings.Count(got.stdout, "\n"); n != 600 || !strings.Contains(got.stderr, "600 messages, which are released") {
				t.Fatalf("%d lines, %q", n, got.stderr)
			}
		}
		got := object(t, at(t, b, "", "pop", "--topic", "t", "--group", "g", "-o", "json").stdout)
		if got["attempt"] != 3.0 || got["failures"] != nil || got["session_losses"] != nil {
			t.Errorf("after two looks: %v", got)
		}
		if r := leasemq(t, nil, "pop", "--topic", "t", "--group", "g", "--no-ack", "--max", "5000"); r.code != exitUsage || !strings.Contains(r.stderr, "4096") {
			t.Errorf("exit code %d, %s", r.code, r.stderr)
		}
	})
}

// What is made on first use is named, with what was meant perhaps.
func TestFirstUseIsNoted(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "topic", "create", "orders")
		at(t, b, "", "group", "create", "billing")
		for _, c := range []struct {
			args string
			says []string
		}{
			{"pop --topic ordres --group biling", []string{"topic ordres did not exist", "did you mean orders?", "group biling did not exist", "did you mean billing?"}},
			{"pop --topic ordres --group biling", nil},
			{"pop --topic billing --group orders", []string{"orders is a topic: are --topic and --group swapped?"}},
			{"pop --topic orders --group billing", nil},
			{"send --topic oders", []string{"topic oders did not exist", "did you mean orders?"}},
			{"send --topic orders", nil},
		} {
			got := at(t, b, "x\n", strings.Fields(c.args)...)
			for _, want := range c.says {
				if !strings.Contains(got.stderr, want) {
					t.Errorf("%s says %q, not %q", c.args, got.stderr, want)
				}
			}
			if c.says == nil && strings.Contains(got.stderr, "exist") {
				t.Errorf("%s says %q", c.args, got.stderr)
			}
		}
	})
}
