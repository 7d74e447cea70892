package main

import (
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
)

func TestWorkFailWithADelayIsCounted(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t, "--max-failures", "3", "--back-off", "fixed", "--back-off-min", "1h")
	sent := w.sendText("x")
	w.drain(`ready; while next; do say fail ',"error":"busy","delay_ms":1'; done`, "--persistent")
	w.wantDead(sent, client.AttemptFailed, "busy")
	if n := len(w.attempts(sent)); n != 3 {
		t.Errorf("the job had %d attempts, want 3", n)
	}
}

func TestWorkCreatesTopicsWithPrioritiesAndPutsSchedules(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t)
	const script = `ready ',"subscriptions":[{"topic":"new","priorities":true},{"topic":"ticks","priorities":true},` +
		`{"priorities":true}],"schedules":[{"name":"leap","topic":"ticks","cron":"0 0 29 2 *","tag":"report","body":"{}"},` +
		`{"name":"yearly","every_ms":31536000000}]'; while next; do say done; done`
	w.drain(script, "--persistent")
	for topic, want := range map[string]bool{"new": true, "ticks": true, "t": false} {
		if shown := at(t, w.broker, "", "topic", "show", topic).stdout; strings.Contains(shown, "by priority") != want {
			t.Errorf("topic %s should have priorities: %v\n%s", topic, want, shown)
		}
	}
	at(t, w.broker, "", "schedule", "pause", "leap")
	w.drain(script, "--persistent")
	list, err := w.client.Schedules(within(t), "")
	if err != nil || len(list) != 2 {
		t.Fatalf("got %+v, %v", list, err)
	}
	if m := list[0].Message; !list[0].Paused || m.Topic != "ticks" || m.Tag != "report" || string(m.Body) != "{}" {
		t.Errorf("got %+v, want the paused schedule of the script", list[0])
	}
	if list[1].Message.Topic != "t" || list[1].Every != 365*24*time.Hour {
		t.Errorf("got %+v", list[1])
	}

	p := w.start(`ready ',"schedules":[{"name":"bad","cron":"often"}]'; next`, "--persistent")
	if p.wantExit(exitError); !strings.Contains(p.stderr(), "schedule bad") {
		t.Error("the error does not name the schedule")
	}
}

func TestWorkMakesRoomForRetriesOrWarns(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t, "--max-failures", "3")
	p := w.start(`ready ',"subscriptions":[{"retries":{"a":3}},{"group":"many","retries":{"a":1,"b":40}},`+
		`{"group":"few","retries":{"a":2}},{"group":"stated","retries":{"a":9},"rules":{"max-failures":4}}]'; `+
		`while next; do say done; done`, "--persistent", "--until-empty")
	p.wantExit(exitOK)
	for group, want := range map[string]uint8{"g": 3, "many": 41, "few": 25, "stated": 4} {
		if rules, err := w.client.GroupRules(within(t), group); err != nil || rules.MaxFailures != want {
			t.Errorf("group %s allows %d failures, want %d; %v", group, rules.MaxFailures, want, err)
		}
		if warned := strings.Contains(p.stderr(), "update "+group+" --max-failures"); warned != (want < 25) {
			t.Errorf("group %s: warned is %v:\n%s", group, warned, p.stderr())
		}
	}
}
