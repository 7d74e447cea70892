package main

import (
	"bytes"
	"context"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/bench"
)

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
	b := startBroker(t, t.TempDir(), "")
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
