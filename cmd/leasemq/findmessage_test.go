package main

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/messagejson"
)

func TestMessageShow(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "send", "--topic", "jobs", "--unique-key", "order-1", "x")
		later := strings.TrimSpace(at(t, b, "", "send", "--topic", "jobs", "--delay", "1h", "y").stdout)
		at(t, b, "", "pop", "--topic", "jobs", "--group", "billing")

		var found messagejson.Status
		byKey := at(t, b, "", "message", "show", "--topic", "jobs", "--unique-key", "order-1", "-o", "json")
		if err := json.Unmarshal([]byte(byKey.stdout), &found); err != nil {
			t.Fatal(err, byKey.stdout)
		}
		if found.State != "queued" || found.Offset == nil || len(found.Groups) != 1 || found.Groups[0].Group != "billing" || found.Groups[0].State != "settled" {
			t.Errorf("by its key: %s", byKey.stdout)
		}
		if text := at(t, b, "", "message", "show", found.ID).stdout; !strings.Contains(text, "billing  done") {
			t.Errorf("by its id:\n%s", text)
		}
		place := []string{"message", "show", "--topic", "jobs", "--queue", fmt.Sprint(found.Queue), "--offset"}
		if text := at(t, b, "", append(place, fmt.Sprint(*found.Offset))...).stdout; !strings.Contains(text, found.ID) || !strings.Contains(text, "\nbody        x\n") {
			t.Errorf("by its place:\n%s", text)
		}
		if r := leasemq(t, nil, append(place, "17", "--addr", b.Addr)...); r.code != 1 || !strings.Contains(r.stderr, "has no message at offset 17") {
			t.Errorf("a place without a message: exit code %d, %s", r.code, r.stderr)
		}
		if text := at(t, b, "", "message", "show", later).stdout; !strings.Contains(text, "delayed until") || !strings.Contains(text, later) {
			t.Errorf("a delayed one:\n%s", text)
		}
		moved, _, _ := strings.Cut(at(t, b, "", "delay", "reschedule", "--topic", "jobs", later, "--delay", "48h").stdout, " ")
		_, id, _ := strings.Cut(later, "-")
		for _, name := range []string{id, later, moved} {
			if text := at(t, b, "", "message", "show", name).stdout; !strings.Contains(text, "delayed until") || !strings.Contains(text, moved) {
				t.Errorf("a rescheduled one, by %s:\n%swant %s", name, text, moved)
			}
		}
		for want, args := range map[int][]string{
			1: {"6b2ce2d1-0000000000fffff8"}, 2: {"nonsense"},
		} {
			r := leasemq(t, nil, append([]string{"message", "show", "--addr", b.Addr}, args...)...)
			if r.code != want || r.stderr == "" {
				t.Errorf("%v: exit code %d, %s", args, r.code, r.stderr)
			}
		}
		for _, args := range [][]string{{}, {"--topic", "jobs"}, {"--unique-key", "k"}, {found.ID, "--topic", "jobs", "--unique-key", "k"},
			{"--topic", "jobs", "--queue", "0"}, {"--queue", "0", "--offset", "0"}, {"--topic", "jobs", "--unique-key", "k", "--offset", "0"}} {
			if r := leasemq(t, nil, append([]string{"message", "show", "--addr", b.Addr}, args...)...); r.code != 2 {
				t.Errorf("%v: exit code %d, %s", args, r.code, r.stderr)
			}
		}
	})
}

func TestMessageShowPrintsSecondsWithoutRoundingErrors(t *testing.T) {
	d := messagejson.Details{
		Message:   &client.MessageStatus{Groups: []client.JobStatus{{Since: 1118 * time.Millisecond}}},
		Histories: make([]*client.AttemptHistory, 1), Views: make([]client.JobView, 1),
	}
	if got := d.Status().Groups[0].SinceS; got != 1.118 {
		t.Errorf("since_s is %v", got)
	}
}

func TestGroupPause(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "group", "create", "g")
		at(t, b, "", "send", "--topic", "jobs", "--unique-key", "k", "x")
		if r := leasemq(t, nil, "group", "pause", "g", "--for", "0", "--addr", b.Addr); r.code != 2 {
			t.Errorf("a pause of no length: exit code %d, %s", r.code, r.stderr)
		}
		at(t, b, "", "group", "pause", "g", "--for", "1h")
		eventually(t, "the pause counts down", func() error {
			if text := at(t, b, "", "group", "show", "g").stdout; !regexp.MustCompile(`pause.* 59m`).MatchString(text) {
				return fmt.Errorf("a paused group is shown as\n%s", text)
			}
			return nil
		})
		r := at(t, b, "", "pop", "--topic", "jobs", "--group", "g")
		if r.stdout != "" || !strings.Contains(r.stderr, "group g is paused until 2") || !strings.Contains(r.stderr, "1 is ready") {
			t.Errorf("a paused group got %q and was told %q", r.stdout, r.stderr)
		}
		at(t, b, "", "group", "create", "unread")
		at(t, b, "", "group", "pause", "unread")
		r = at(t, b, "", "pop", "--topic", "jobs", "--group", "unread", "--await", "1ms", "--no-ack")
		if n := strings.Count(r.stderr, "group unread is paused, until leasemq group resume unread"); n != 2 {
			t.Errorf("before and after its wait a paused group was told %q", r.stderr)
		}
		at(t, b, "", "group", "create", "idle") // it has read no topic
		at(t, b, "", "group", "pause", "idle")
		for _, x := range []struct{ args, text, json string }{
			{"group list", "idle    0         0       0         0      0     0        resumed", `"name":"idle","id":3,"sessions":0,"leased":0,"waiting":0,"ready":0,"open":0,"delayed":0,"pause_ms":-1}`},
			{"group list", "g       0         0       0         1      1     0        2", `,"pause_ms":3`},
			{"topic list", "g: 1 ready, paused", `,"pause_ms":3`},
			{"message show --topic jobs --unique-key k", "unread  ready  0        0         -      -     -         resumed", `"session_losses":0,"pause_ms":3`},
		} {
			if got := at(t, b, "", strings.Fields(x.args)...).stdout; !strings.Contains(got, x.text) {
				t.Errorf("%s:\n%swant in it %s", x.args, got, x.text)
			}
			if got := at(t, b, "", append(strings.Fields(x.args), "-o", "json")...).stdout; !strings.Contains(got, x.json) {
				t.Errorf("%s:\n%swant in it %s", x.args, got, x.json)
			}
		}
		at(t, b, "", "group", "resume", "g")
		if got := at(t, b, "", "pop", "--topic", "jobs", "--group", "g").stdout; got != "x\n" {
			t.Errorf("a group that goes on got %q", got)
		}
	})
}

// TestBeginningOfABody: a long one is cut between two characters, and what is no text is not printed.
func TestBeginningOfABody(t *testing.T) {
	t.Parallel()
	for body, want := range map[string]string{
		"":                                      "",
		"a\tb\x1b[2J":                           `a\tb\x1b[2J`,
		strings.Repeat("x", shownBody):          strings.Repeat("x", shownBody),
		strings.Repeat("x", 199) + "äö":         strings.Repeat("x", 199) + " ... (203 bytes; -o json has all)",
		"\xff\x00":                              "(2 bytes of binary data; -o json prints them)",
		strings.Repeat("ä", shownBody) + "\xff": "(401 bytes of binary data; -o json prints them)",
	} {
		if got := beginningOf([]byte(body)); got != want {
			t.Errorf("%q is shown as %q", body, got)
		}
	}
}
