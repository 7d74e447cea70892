package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/jobsearch"
	"github.com/leasemq/leasemq/internal/admin/messagejson"
	"github.com/leasemq/leasemq/internal/testing/testdir"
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

func TestMessageShowOfAJobThatSucceededAtItsThirdAttempt(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "topic", "create", "t", "--queues", "1")
		at(t, b, "", "send", "--topic", "t", "--unique-key", "job", "body")
		c := dial(t, b)
		session, err := c.Register(t.Context(), "g", client.RegisterOptions{Create: true})
		if err != nil {
			t.Fatal(err)
		}
		for range 2 {
			batch, err := session.Pop(t.Context(), client.PopOptions{Topic: "t", Max: 1, Await: time.Second})
			if err != nil {
				t.Fatal(err)
			}
			_, err = session.ChangeInvisible(t.Context(), []client.Change{{
				Delivery: batch.Deliveries[0], Cause: client.CauseFailed, Invisible: 10 * time.Millisecond,
				Reason: "KeyError: 'email'", File: "app.py", Line: 12, Traceback: "Traceback:\r\n\tline 12\x1b[2J\n",
			}})
			if err != nil {
				t.Fatal(err)
			}
		}
		batch, err := session.Pop(t.Context(), client.PopOptions{Topic: "t", Max: 1, Await: time.Second})
		if err != nil {
			t.Fatal(err)
		}
		if err := batch.Deliveries[0].SetResult([]byte("sent\x1b[2J")); err != nil {
			t.Fatal(err)
		}
		if _, err := session.Ack(t.Context(), batch.Deliveries[0]); err != nil {
			t.Fatal(err)
		}

		show := func(more ...string) string {
			return at(t, b, "", append([]string{"message", "show", "--topic", "t", "--unique-key", "job"}, more...)...).stdout
		}
		out := show()
		if !regexp.MustCompile(`\ng +done +3 +2 `).MatchString(out) || strings.Count(out, "'email' [at app.py:12]") != 2 ||
			!strings.Contains(out, "\nresult of g\n  sent\\x1b[2J\n") ||
			!strings.Contains(out, "\n  Traceback:\n      line 12\\x1b[2J\n") {
			t.Errorf("message show prints\n%s", out)
		}
		if out := show("-o", "json"); !strings.Contains(out, `"attempt":3,"failures":2`) ||
			!strings.Contains(out, `"traceback":"Traceback:`) || !strings.Contains(out, `"result":"sent\u001b[2J"`) {
			t.Errorf("message show -o json prints %s", out)
		}

		// A reset forgets how the earlier jobs ended.
		at(t, b, "", "send", "--topic", "t", "skipped")
		at(t, b, "", "group", "reset", "g", "--to", "latest")
		if out := show("-o", "json"); !strings.Contains(out, `"attempt":null,"failures":null`) {
			t.Errorf("the counts are unknown, but message show -o json prints %s", out)
		}
	})
}

// The console's search is tested here because retention needs the simulation's clock.
func TestSearchFindsJobsThatOutliveTheirQueue(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t, "--segment-size", "1MiB", "--retention", "1s")
		at(t, b, "", "topic", "create", "t", "--queues", "1")
		at(t, b, "dead\nretrying\n", "send", "--topic", "t", "--key", "old")
		c := dial(t, b)
		session, err := c.Register(t.Context(), "g", client.RegisterOptions{Create: true})
		if err != nil {
			t.Fatal(err)
		}
		batch, err := session.Pop(t.Context(), client.PopOptions{Topic: "t", Max: 2, Await: time.Second})
		if err != nil {
			t.Fatal(err)
		}
		err = errors.Join(session.Reject(t.Context(), batch.Deliveries[0], "no"),
			session.Release(t.Context(), batch.Deliveries[1], time.Hour))
		if err != nil {
			t.Fatal(err)
		}
		for round := 0; ; round++ {
			seen, err := c.Peek(t.Context(), "t", 0, 0, 1)
			if err != nil || round == 10 {
				t.Fatalf("retention has not deleted the beginning of the queue: %v", err)
			}
			if seen.Begin >= 2 {
				break
			}
			at(t, b, strings.Repeat(strings.Repeat("x", 1000)+"\n", 600), "send", "--topic", "t", "--compress", "none")
			at(t, b, "", "pop", "--topic", "t", "--group", "g", "--max", "600")
			time.Sleep(30 * time.Second)
		}
		r, err := jobsearch.Search(t.Context(), c, jobsearch.Query{
			Topic: "t", Keys: []string{"old"}, Max: 10, Expired: func() bool { return false },
		})
		if err != nil || len(r.Matches) != 2 {
			t.Errorf("the search returns %+v, %v", r, err)
		}
	})
}

func TestShowAgreesWithWaitAboutAResult(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		stop := answerJobs(t, dial(t, b))
		sent := at(t, b, "", "send", "--topic", "jobs", "--wait", "hello")
		stop()
		id := regexp.MustCompile(`[0-9a-f]{8}-[0-9a-f]{16,}`).FindString(sent.stderr)
		if out := at(t, b, "", "message", "show", id).stdout; !regexp.MustCompile(`\nran +1ms\n`).MatchString(out) {
			t.Errorf("for a short job, message show prints\n%s", out)
		}

		at(t, b, "", "group", "reset", "g", "--to", "earliest", "--yes")
		if out := at(t, b, "", "message", "show", id).stdout; !strings.Contains(out, "\nresult of g, from before the group's reset\n") {
			t.Errorf("after a reset, message show prints\n%s", out)
		}

		stop = answerJobs(t, dial(t, b))
		at(t, b, "", "message", "wait", id)
		stop()
		at(t, b, "", "topic", "update", "jobs", "--max-age", "1s")
		time.Sleep(30 * time.Second)
		want := "message not found: the message was deleted, but the job is done, and 'leasemq message wait " + id + "' prints its result"
		if r := leasemq(t, nil, "--addr", b.Addr, "message", "show", id); r.code != 1 || !strings.Contains(r.stderr, want) {
			t.Errorf("after the message was deleted, message show gives %+v", r)
		}
	})
}

// The clock of a simulation stands still, so all brokers start in the same second and write equal logs.
func TestMessageIDsDifferBetweenBrokers(t *testing.T) {
	simulate(t, func(t *testing.T) {
		send := func(b *simulatedBroker, flags ...string) string {
			args := append([]string{"send", "--topic", "payments", "-o", "json", "pay"}, flags...)
			lines := strings.Fields(at(t, b, "", args...).stdout)
			return object(t, lines[len(lines)-1])["id"].(string)
		}
		wantDifferent := func(a, b *simulatedBroker) {
			t.Helper()
			for _, flags := range [][]string{nil, {"--delay", "1h"}} {
				if x, y := send(a, flags...), send(b, flags...); x == y || x[:9] != y[:9] {
					t.Errorf("with the flags %q, the ids are %s and %s, want different ones of one epoch", flags, x, y)
				}
			}
		}
		original := newBroker(t)
		wantDifferent(original, newBroker(t))
		id := send(original, "--unique-key", "k")
		original.stop()

		time.Sleep(time.Minute)
		var copies [2]*simulatedBroker
		for i := range copies {
			dir := t.TempDir()
			if err := os.CopyFS(dir, os.DirFS(original.Dir)); err != nil {
				t.Fatal(err)
			}
			copies[i] = newBroker(t, "--data", dir)
		}
		wantDifferent(copies[0], copies[1])
		if again := send(copies[0], "--unique-key", "k"); again != id {
			t.Errorf("a repeated send gets the id %s, want %s", again, id)
		}
		if shown := at(t, copies[1], "", "message", "show", id).stdout; !strings.Contains(shown, "payments") {
			t.Errorf("message show: %s", shown)
		}
	})
}

func TestMessagesAreFoundByTheirRocketMQID(t *testing.T) {
	const shared, single, unknown = "01AABBCCDDEEFF00010B3F000100000001", "01AABBCCDDEEFF00010B3F000100000002",
		"01AABBCCDDEEFF00010B3F000100000003"
	b := startBroker(t, testdir.New(t), "")
	send := func(key string, flags ...string) string {
		args := append([]string{"send", "--topic", "jobs", "--unique-key", key, "x"}, flags...)
		return strings.TrimSpace(at(t, b, "", args...).stdout)
	}
	send("first")
	at(t, b, "", "pop", "--topic", "jobs", "--group", "billing")
	send(shared + "#1")
	send(single + "#1")
	delayed := send(shared+"#2", "--delay", "1h")
	show := func(id string) string {
		return at(t, b, "", "message", "show", "--topic", "jobs", "--unique-key", id).stdout
	}

	text := show(shared)
	if !strings.Contains(text, shared+"#1") || !strings.Contains(text, delayed) || strings.Contains(text, single) {
		t.Errorf("want the ready and the delayed message with the id %s:\n%s", shared, text)
	}
	at(t, b, "", "message", "cancel", "--topic", "jobs", "--unique-key", single)
	if text := show(single); !strings.Contains(text, "cancelled") {
		t.Errorf("the message was not cancelled:\n%s", text)
	}
	for id, want := range map[string]string{shared: "2 messages have this id", unknown: "not found"} {
		r := leasemq(t, nil, "message", "cancel", "--addr", b.Addr, "--topic", "jobs", "--unique-key", id)
		if r.code != 1 || !strings.Contains(r.stderr, want) {
			t.Errorf("cancelling %s: exit code %d, %s", id, r.code, r.stderr)
		}
	}
}

func TestMessageCancel(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "send", "--topic", "jobs", "--unique-key", "order-1", "x")
		at(t, b, "", "group", "create", "billing")
		if text := leasemq(t, nil, "message", "cancel", "--topic", "jobs", "--unique-key", "order-1", "--addr", b.Addr).stderr; !strings.Contains(text, "no group") {
			t.Errorf("before any group reads it:\n%s", text)
		}
		at(t, b, "", "pop", "--topic", "jobs", "--group", "billing", "--no-ack")
		if text := at(t, b, "", "message", "cancel", "--topic", "jobs", "--unique-key", "order-1").stdout; !strings.Contains(text, "billing  ") || !strings.Contains(text, "yes") {
			t.Errorf("while it waits:\n%s", text)
		}
		if text := at(t, b, "", "message", "cancel", "--topic", "jobs", "--unique-key", "order-1", "-o", "json").stdout; !strings.Contains(text, `"cancelled":false`) && !strings.Contains(text, `"cancelled": false`) {
			t.Errorf("again: %s", text)
		}
		if text := at(t, b, "", "pop", "--topic", "jobs", "--group", "billing").stdout; strings.Contains(text, "x") {
			t.Errorf("it comes again:\n%s", text)
		}
		for want, args := range map[int][]string{1: {"6b2ce2d1-0000000000fffff8"}, 2: {}} {
			if r := leasemq(t, nil, append([]string{"message", "cancel", "--addr", b.Addr}, args...)...); r.code != want || r.stderr == "" {
				t.Errorf("%v: exit code %d, %s", args, r.code, r.stderr)
			}
		}
	})
}
