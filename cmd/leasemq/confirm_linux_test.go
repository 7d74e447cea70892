package main

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// openTerminal returns both ends of a new terminal: where a person types and reads, and what a program has.
func openTerminal(t *testing.T) (person, program *os.File) {
	t.Helper()
	person, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Skip(err)
	}
	t.Cleanup(func() { person.Close() })
	if err := unix.IoctlSetPointerInt(int(person.Fd()), unix.TIOCSPTLCK, 0); err != nil {
		t.Fatal(err)
	}
	n, err := unix.IoctlGetInt(int(person.Fd()), unix.TIOCGPTN)
	if err != nil {
		t.Fatal(err)
	}
	program, err = os.OpenFile(fmt.Sprintf("/dev/pts/%d", n), os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { program.Close() })
	return person, program
}

// atTerminal runs a command against b at a terminal, where somebody types answer. What the terminal shows is in stderr.
func atTerminal(t *testing.T, b *simulatedBroker, answer string, args ...string) (r result) {
	t.Helper()
	person, program := openTerminal(t)
	if _, err := person.WriteString(answer); err != nil {
		t.Fatal(err)
	}
	var stdout bytes.Buffer
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	r.code = run(ctx, t, append(args, "--addr", b.Addr), program, &stdout, program)
	fmt.Fprintln(program, "the end")
	shown := make([]byte, 0, 4096)
	for !bytes.Contains(shown, []byte("the end")) {
		n, err := person.Read(shown[len(shown):cap(shown)])
		if err != nil {
			t.Fatal(err)
		}
		shown = shown[:len(shown)+n]
	}
	r.stdout, r.stderr = stdout.String(), string(shown)
	return r
}

// At a terminal whoever deletes messages that somebody needs is asked; in scripts, where at does the same, nobody is.
func TestDeletionAsksAtTheTerminal(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		fill := func() {
			t.Helper()
			at(t, b, "1\n2\n3\n", "send", "--topic", "t")
			at(t, b, "later\n", "send", "--topic", "t", "--delay", "1h")
			at(t, b, "", "pop", "--topic", "t", "--group", "billing")
		}
		fill()
		typed := func(answer string, args ...string) result {
			t.Helper()
			return atTerminal(t, b, answer, args...)
		}
		for _, x := range []struct {
			args  string
			asked string
		}{
			{"topic purge t", "t has 3 messages, and 1 delayed; not done yet in billing (2). purge topic t? [y/N]"},
			{"topic delete t", "t has 3 messages, and 1 delayed; not done yet in billing (2). delete topic t? [y/N]"},
			{"group delete billing", "billing has not finished 2 messages of 1 topic. delete group billing? [y/N]"},
		} {
			args := strings.Fields(x.args)
			for _, answer := range []string{"\n", "n\n", "what\n"} {
				if r := typed(answer, args...); r.code != exitError || r.stdout != "" || !strings.Contains(r.stderr, x.asked) || !strings.Contains(r.stderr, "nothing was done") {
					t.Errorf("%s, answered with %q: exit code %d, %s%s", x.args, answer, r.code, r.stdout, r.stderr)
				}
			}
		}
		if got := list(t, at(t, b, "", "topic", "list", "-o", "json").stdout); len(got) != 1 || got[0]["messages"] != 3.0 {
			t.Fatalf("there is %v", got)
		}
		if r := typed("y\n", "group", "delete", "billing"); r.code != exitOK || r.stdout != "group billing deleted\n" {
			t.Errorf("answered with y: exit code %d, %s%s", r.code, r.stdout, r.stderr)
		}
		if r := typed("", "topic", "delete", "t", "--yes"); r.code != exitOK || strings.Contains(r.stderr, "y/N") {
			t.Errorf("--yes: exit code %d, %s%s", r.code, r.stdout, r.stderr)
		}
		at(t, b, "", "topic", "create", "empty")
		if r := typed("", "topic", "delete", "empty"); r.code != exitOK || strings.Contains(r.stderr, "y/N") {
			t.Errorf("an empty topic: exit code %d, %s%s", r.code, r.stdout, r.stderr)
		}
		fill()
		at(t, b, "", "topic", "purge", "t")
		at(t, b, "", "topic", "delete", "t")
		at(t, b, "", "group", "delete", "billing")
	})
}

func TestGroupDeleteAsksAboutDeadLetters(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := startWithDead(t, 3)
		r := atTerminal(t, b, "n\n", "group", "delete", "billing")
		if asked := "billing has 3 dead letters. delete group billing? [y/N]"; r.code != exitError || !strings.Contains(r.stderr, asked) {
			t.Fatalf("answered with n: exit code %d, %s%s", r.code, r.stdout, r.stderr)
		}
		if r := at(t, b, "", "group", "delete", "billing"); r.stdout != "group billing deleted\n" {
			t.Errorf("without a terminal: %s%s", r.stdout, r.stderr)
		}
	})
}

func TestGroupFilterNamesTheJobsThatItSkipsAndAsks(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "1\n2\n", "send", "--topic", "t", "--tag", "mail")
		at(t, b, "", "send", "--topic", "t", "--tag", "gpu", "x")
		at(t, b, "", "send", "--topic", "t", "--tag", "gpu", "--delay", "1h", "x")
		at(t, b, "", "send", "--topic", "t", "--delay", "1h", "x")
		at(t, b, "", "group", "create", "g", "--topic", "t")
		filter := []string{"group", "filter", "g", "--topic", "t", "--tag", "gpu"}
		const jobs = `2 jobs with the tag "mail", 1 delayed job`
		if r := atTerminal(t, b, "n\n", filter...); r.code != exitError || !strings.Contains(r.stderr, "g would skip "+jobs+". Change") {
			t.Fatalf("answered with n: exit code %d, %s%s", r.code, r.stdout, r.stderr)
		}
		if r := at(t, b, "", append(filter, "--dry-run")...); !strings.Contains(r.stdout, "it would skip "+jobs+"\n") {
			t.Errorf("with --dry-run: %s%s", r.stdout, r.stderr)
		}
		if r := atTerminal(t, b, "", append(filter, "--yes")...); !strings.Contains(r.stdout, "it skips "+jobs+"\n") {
			t.Errorf("with --yes: %s%s", r.stdout, r.stderr)
		}
	})
}
