package main

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
)

// answerJobs runs a worker whose behavior depends on the body of each job.
func answerJobs(t *testing.T, c *client.Client) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() {
		ended <- c.Consumer("g", "jobs", client.ConsumerOptions{Create: true}).Run(ctx, func(_ context.Context, d *client.Delivery) error {
			body, _ := d.Body()
			switch string(body) {
			case "reject":
				return client.ErrReject("no such model")
			case "huge":
				d.SetResult(make([]byte, client.MaxResultBytes+1))
				return nil
			case "flood":
				d.Emit([]byte("kept"))
				d.Emit(make([]byte, client.MaxOutputBytes))
			case "stream":
				d.Emit([]byte("caf\xc3"))            // the first byte of an é
				time.Sleep(firstHoldupCheck * 3 / 2) // that check must not meet the postponement
				d.Emit([]byte("\xa9"))
				if d.Attempt == 1 {
					return client.ErrPostpone(time.Second)
				}
			}
			return d.SetResult(append([]byte("\x1b"), body...))
		})
	}()
	return func() {
		cancel()
		<-ended
	}
}

func TestWaitingForAJob(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "topic", "create", "idle")
		at(t, b, "", "send", "--topic", "jobs", "--unique-key", "k", "first")
		defer answerJobs(t, dial(t, b))()
		for _, x := range []struct {
			line           string
			code           int
			stdout, stderr string
		}{
			{"message wait --topic jobs --unique-key k", 0, "\x1bfirst", ""},
			{"send --topic jobs --wait hello", 0, "\x1bhello", "sent 1 message"},
			{"send --topic jobs --wait --unique-key k again", 0, "\x1bfirst", "a duplicate"},
			{"send --topic jobs --wait --delay 5s later", 0, "\x1blater", ""},
			{"send --topic jobs --wait --follow stream", 0, "\x1bstream", "café\nleasemq: a new attempt has started, and its output follows\ncafé\n"},
			{"send --topic jobs --wait reject", 1, "", "is dead: no such model"},
			{"send --topic jobs --wait huge", 1, "", "its result was discarded: the result has 262145 bytes"},
			{"send --topic idle --wait --max-wait 5s x", 1, "", "has not ended within 5s"},
			{"send --topic idle --wait --max-wait 5s x", 1, "", "still waiting, because no group reads the topic idle\n"},
			{"send --topic idle --wait --group g --max-wait 5s x", 1, "", "still waiting, because the group g does not read the topic idle\n"},
			{"send --topic jobs --wait --follow flood", 0, "\x1bflood", "kept\nleasemq: the output is cut here"},
			{"send --topic jobs --follow x", 2, "", "need --wait"},
			{"message wait --topic jobs --unique-key other", 1, "", "does not remember"},
			{"message wait 6b2ce2d1-0000000000fffff8", 1, "", "there is no message"},
			{"message wait nonsense", 2, "", "not a message id"},
			{"message wait --unique-key k", 2, "", "--topic and --unique-key"},
		} {
			r := leasemq(t, nil, append([]string{"--addr", b.Addr}, strings.Fields(x.line)...)...)
			if r.code != x.code || r.stdout != x.stdout || !strings.Contains(r.stderr, x.stderr) {
				t.Errorf("%s: exit code %d, output %q, errors %q", x.line, r.code, r.stdout, r.stderr)
			}
		}

		text := at(t, b, "", "send", "--topic", "jobs", "--wait", "--follow", "-o", "json", "stream").stdout
		for _, want := range []string{
			`{"output":"caf"}`, `{"output":"é"}`, `"restarted":true`, `"ending":"done","result":"\u001bstream"`,
			`"ended_at":"20`, `"ran_s":1`, `"ran_on":"`,
		} {
			if !strings.Contains(text, want) {
				t.Errorf("the JSON lines lack %s:\n%s", want, text)
			}
		}
		r := leasemq(t, strings.NewReader("a\nb\n"), "--addr", b.Addr, "send", "--topic", "jobs", "--wait")
		if r.code != 1 || !strings.Contains(r.stderr, "one message") || strings.Contains(r.stderr, "sent") {
			t.Errorf("two messages: exit code %d, errors %q", r.code, r.stderr)
		}
	})
}

func TestSendStoresNothingIfItCannotWait(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "s3cret", "user", "add", "ada", "--password-file", "-")
		actAs(t, "ada", "s3cret")
		at(t, b, "s3cret", "user", "add", "sender", "--password-file", "-", "--allow", "send topic:jobs")
		at(t, b, "", "topic", "create", "jobs")
		for _, group := range []string{"g", "h"} {
			at(t, b, "", "group", "create", group, "--topic", "jobs")
		}
		for _, x := range []struct{ user, flags, says string }{
			{"sender", "--group g", "look"}, {"ada", "", "name a group"}, {"ada", "--group other", "no group other"},
		} {
			actAs(t, x.user, "s3cret")
			r := leasemq(t, nil, strings.Fields("send --topic jobs --wait x --addr "+b.Addr+" "+x.flags)...)
			if r.code != exitError || !strings.Contains(r.stderr, "nothing was sent") || !strings.Contains(r.stderr, x.says) {
				t.Errorf("%+v: exit code %d, %s", x, r.code, r.stderr)
			}
		}
		if topics, err := dial(t, b).ListTopics(within(t)); err != nil || topics[0].Sent != 0 {
			t.Errorf("got %+v, %v", topics, err)
		}
	})
}

func TestShowCountsTheFailuresBeforeARetry(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "send", "--topic", "jobs", "--unique-key", "k", "reject")
		stop := answerJobs(t, dial(t, b))
		time.Sleep(time.Second)
		stop()
		show := []string{"message", "show", "--topic", "jobs", "--unique-key", "k"}
		if text := at(t, b, "", show...).stdout; strings.Contains(text, "retried") {
			t.Errorf("before the retry:\n%s", text)
		}
		at(t, b, "", "dlq", "retry", "--group", "g", "--everything")
		if text := at(t, b, "", show...).stdout; !strings.Contains(text, "including 1 failure before the job was retried") {
			t.Errorf("after the retry:\n%s", text)
		}
		if text := at(t, b, "", append(show, "-o", "json")...).stdout; !strings.Contains(text, `"failures_before_retry":1`) {
			t.Errorf("after the retry: %s", text)
		}
	})
}

func TestAWaitMayBeginBeforeItsSendIfTheBrokerAssumesAnOutbox(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t, "--assume-outbox")
		c := dial(t, b)
		defer answerJobs(t, c)()
		ended := make(chan error, 1)
		go func() {
			_, err := c.Wait(t.Context(), client.JobRef{Topic: "jobs", OutboxKey: "k", OutboxOptional: true})
			ended <- err
		}()
		time.Sleep(20 * time.Second)
		at(t, b, "", "send", "--topic", "jobs", "--unique-key", "k", "late")
		if err := <-ended; err != nil {
			t.Errorf("the wait has not found its job: %v", err)
		}
	})
}
