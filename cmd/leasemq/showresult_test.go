package main

import (
	"regexp"
	"strings"
	"testing"
	"time"
)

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
