package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/testing/testdir"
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

// Whoever drops dead letters at a terminal is asked, with their number.
func TestDropAsksAtTheTerminal(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := startWithDead(t, 3)
		drop := []string{"dlq", "drop", "--group", "billing", "--everything"}
		r := atTerminal(t, b, "n\n", drop...)
		if r.code != exitError || r.stdout != "" || !strings.Contains(r.stderr, "3 dead letters of billing match") || !strings.Contains(r.stderr, "Drop them? [y/N]") || !strings.Contains(r.stderr, "nothing was done") {
			t.Errorf("answered with n: exit code %d, %s%s", r.code, r.stdout, r.stderr)
		}
		if r := atTerminal(t, b, "", append(drop, "--dry-run")...); r.code != exitOK || strings.Contains(r.stderr, "y/N") {
			t.Errorf("--dry-run: exit code %d, %s%s", r.code, r.stdout, r.stderr)
		}
		if r := atTerminal(t, b, "y\n", drop...); r.code != exitOK || r.stdout != "dropped 3 of 3 dead letters of billing\n" {
			t.Errorf("answered with y: exit code %d, %s%s", r.code, r.stdout, r.stderr)
		}
	})
}

// interrupted runs a command against b at a terminal. It calls meanwhile while the first question is open, answers
// it with yes, and any other with no. What the terminal shows is in stderr.
func interrupted(t *testing.T, b *bench.Child, meanwhile func(), args ...string) (r result) {
	t.Helper()
	person, program := openTerminal(t)
	var stdout bytes.Buffer
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	go func() {
		defer program.WriteString("the end\n")
		r.code = run(ctx, t, append(args, "--addr", b.Addr), program, &stdout, program)
	}()
	shown, answered, buf := "", 0, make([]byte, 4096)
	for !strings.Contains(shown, "the end") {
		n, err := person.Read(buf)
		noError(t, err)
		if shown += string(buf[:n]); strings.Count(shown, "[y/N]") > answered {
			answer := "n"
			if answered == 0 {
				meanwhile()
				answer = "y"
			}
			fmt.Fprintln(person, answer)
			answered++
		}
	}
	r.stdout, r.stderr = stdout.String(), shown
	return r
}

func TestCommandsSpareWhatArrivesDuringTheirQuestion(t *testing.T) {
	t.Parallel()
	b := startBroker(t, testdir.New(t), "")
	c, err := client.Dial(t.Context(), b.Addr, client.Options{})
	noError(t, err)
	defer c.Close()
	send := func(t *testing.T, name string, delay time.Duration) {
		_, err := c.Producer(client.ProducerOptions{}).Send(t.Context(), &client.Message{Topic: name, Tag: "x", Delay: delay})
		noError(t, err)
	}
	pop := func(t *testing.T, name string) (*client.Session, *client.Delivery) {
		s, err := c.Register(t.Context(), name, client.RegisterOptions{})
		noError(t, err)
		batch, err := s.Pop(t.Context(), client.PopOptions{Topic: name, Max: 1, Await: patience})
		noError(t, err)
		return s, batch.Deliveries[0]
	}
	ready := func(t *testing.T, name string) { send(t, name, 0) }
	delayed := func(t *testing.T, name string) { send(t, name, time.Hour) }
	dead := func(t *testing.T, name string) {
		ready(t, name)
		s, d := pop(t, name)
		noError(t, s.Reject(t.Context(), d, "no"))
	}
	retrying := func(t *testing.T, name string) {
		s, d := pop(t, name)
		noError(t, s.Fail(t.Context(), d, "busy"))
	}
	for i, x := range []struct {
		command string
		sent    int // before the first call of add
		add     func(t *testing.T, name string)
		says    string
		left    uint64 // open, dead and delayed jobs
	}{
		{"dlq drop --everything --group N", 0, dead, "dropped 1 of 1", 1},
		{"retry cancel --everything --group N", 2, retrying, "cancelled 1 of 1", 1},
		{"delay recall --tag x --topic N", 0, delayed, "recalled 1 of 1", 1},
		{"group reset --to latest N", 0, ready, "1 is skipped", 1},
		{"group reset --to latest --drop-dead N", 0, dead, "have died since the question", 2},
		{"topic purge N", 0, ready, "That has changed", 2},
		{"group delete N", 0, dead, "That has changed", 2},
		{"group filter N --topic N --tag y", 0, ready, "That has changed", 2},
	} {
		t.Run(x.command, func(t *testing.T) {
			name := fmt.Sprint("n", i)
			noError(t, c.CreateTopicWith(t.Context(), name, client.TopicOptions{Queues: 2}),
				c.CreateGroupWith(t.Context(), name, client.GroupOptions{BackOff: client.BackOffFixed, BackOffMin: time.Hour}))
			_, err := c.Subscribe(t.Context(), name, name, client.SubscribeOptions{})
			noError(t, err)
			for range x.sent {
				ready(t, name)
			}
			x.add(t, name)
			r := interrupted(t, b, func() { x.add(t, name) }, strings.Fields(strings.ReplaceAll(x.command, "N", name))...)
			rows, err := c.Backlog(t.Context(), client.BacklogFilter{Topic: name})
			noError(t, err)
			var left uint64
			for _, row := range rows {
				left += row.Open + row.Dead + row.Delayed
			}
			if left != x.left || !strings.Contains(r.stdout+r.stderr, x.says) {
				t.Errorf("%d jobs are left, want %d and %q:\n%s%s", left, x.left, x.says, r.stderr, r.stdout)
			}
		})
	}
}

// conversing runs a command against b at a terminal. Each answer is typed when its question is there: question, answer,
// question, answer ... What the terminal shows is in stderr.
func conversing(t *testing.T, b *bench.Child, dialogue []string, args ...string) (r result) {
	t.Helper()
	person, program := openTerminal(t)
	var stdout bytes.Buffer
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	go func() {
		defer program.WriteString("the end\n")
		r.code = run(ctx, t, append(args, "--addr", b.Addr), program, &stdout, program)
	}()
	shown, from, buf := "", 0, make([]byte, 4096)
	for !strings.Contains(shown, "the end") {
		n, err := person.Read(buf)
		if err != nil {
			t.Fatal(err)
		}
		shown += string(buf[:n])
		if len(dialogue) > 0 && strings.Contains(shown[from:], dialogue[0]) {
			if _, err := person.WriteString(dialogue[1] + "\n"); err != nil {
				t.Fatal(err)
			}
			from, dialogue = len(shown), dialogue[2:]
		}
	}
	if len(dialogue) > 0 {
		t.Errorf("%v: %q was not asked", args, dialogue[0])
	}
	r.stdout, r.stderr = stdout.String(), shown
	return r
}

// TestPasswordsAtTheTerminal are asked for, and not shown. The first user needs a yes.
func TestPasswordsAtTheTerminal(t *testing.T) {
	t.Parallel()
	b := startBroker(t, testdir.New(t), "")
	add := []string{"user", "add", "ada"}
	const sure, first, again = "add user ada? [y/N]", "New password of ada: ", "The same again: "
	for _, x := range []struct {
		dialogue []string
		args     []string
		code     int
		says     string
	}{
		{[]string{sure, "n"}, add, exitError, "nothing was done"},
		{[]string{sure, "y", first, "s3cret-1", again, "s3cret-2"}, add, exitError, "the two passwords differ"},
		{[]string{sure, "y", first, "\x03"}, add, exitError, "nothing was done"},
		{[]string{sure, "y", first, "s3cret-1", again, "s3cret-1"}, add, exitOK, "every client has to log in"},
		{nil, []string{"user", "list"}, exitError, "--user NAME"},
		{[]string{"Password of ada: ", "s3cret-2"}, []string{"user", "list", "--user", "ada"}, exitError, "the password is wrong"},
		{[]string{"Password of ada: ", "s3cret-1"}, []string{"user", "list", "--user", "ada"}, exitOK, ""},
		{[]string{"Password of ada: ", "s3cret-1", first, "s3cret-3", again, "s3cret-3"}, []string{"user", "passwd", "--user", "ada"}, exitOK, ""},
		{[]string{"Password of ada: ", "s3cret-3"}, []string{"topic", "list", "--user", "ada"}, exitOK, ""},
	} {
		r := conversing(t, b, x.dialogue, x.args...)
		if r.code != x.code || !strings.Contains(r.stderr, x.says) || strings.Contains(r.stderr, "s3cret") {
			t.Errorf("%v, %q: exit code %d, %s%s", x.args, x.dialogue, r.code, r.stdout, r.stderr)
		}
	}
}

// onScreen runs a command whose output goes to a terminal, and returns what the terminal receives.
func onScreen(t *testing.T, args ...string) string {
	t.Helper()
	person, program := openTerminal(t)
	shown := make(chan []byte)
	go func() {
		text, _ := io.ReadAll(person) // ends with EIO when the other end is closed
		shown <- text
	}()
	code := run(within(t), t, args, strings.NewReader(""), program, program)
	program.Close()
	text := strings.ReplaceAll(string(<-shown), "\r\n", "\n")
	if code != exitOK {
		text += "\n(failed)"
	}
	return text
}

func TestEscapeCodesDoNotReachTheTerminal(t *testing.T) {
	t.Parallel()
	const codes, shown = "\x1b[2J\a\r\u009b", `\x1b[2J\a\r\u009b`
	b := startBroker(t, testdir.New(t), "")
	commandLine(t, b, "topic create t --queues 1")
	line, _ := json.Marshal(map[string]any{
		"body": codes, "key": codes, "tag": codes, "order_key": codes, "properties": map[string]string{codes: codes},
	})
	send := []string{"send", "--topic", "t", "--format", "jsonl", "-o", "json"}
	id := object(t, at(t, b, string(line), append(send, "--unique-key", codes)...).stdout)["id"].(string)
	at(t, b, string(line), send...)
	at(t, b, string(line), append(send, "--delay", "1h")...)
	holdAndReject(t, b, "g", codes, codes)
	at(t, b, "", "group", "key", "g", codes, "--rate", "5")

	for command, want := range map[string]string{
		"peek --topic t": shown, "pop --topic t --group other --create": shown, "delay list --topic t": shown,
		"dlq list": "[2J", "dlq list --all": shown, "dlq show --group g " + id: shown, "lease list": shown,
		"session list": shown, "group show g": shown, "group keys g": shown, "message show " + id: shown,
		"actions": `\x1b`, "top --once --group g": "g", "peek --topic t -o json": `\u001b`,
		"send --topic t --file " + "\x1b[2J": `\x1b[2J`,
		"log dump --data " + b.Dir:           `\x1b`, "log dump -o json --data " + b.Dir: `\u001b`,
	} {
		args := strings.Fields(command)
		if args[0] != "log" {
			args = append(args, "--addr", b.Addr)
		}
		if text := onScreen(t, args...); strings.ContainsAny(text, "\x1b\a\r\u009b") || !strings.Contains(text, want) {
			t.Errorf("%q shows %q", command, text)
		}
	}
	if log := b.LastLines(); strings.ContainsAny(log, "\x1b\a\r\u009b") {
		t.Errorf("the broker's log has %q", log)
	}

	// A table is escaped wherever it goes. Bodies go unchanged into a pipe or a file.
	wantAll(t, at(t, b, "", "delay", "list", "--topic", "t").stdout, shown)
	wantAll(t, at(t, b, "", "peek", "--topic", "t").stdout, "0\t"+codes+"\n")
	wantAll(t, popAll(t, b, "piped"), codes+"\n")
}
