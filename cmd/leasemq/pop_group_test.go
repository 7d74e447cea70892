package main

import (
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
)

const provisionalHold = "168h, until a worker joins"

func isShownProvisional(t *testing.T, b *simulatedBroker, group string) bool {
	t.Helper()
	return strings.Contains(commandLine(t, b, "group show "+group).stdout, provisionalHold)
}

func TestPopNeedsCreateUnlessItsGroupIsFirstAndSkipsNothing(t *testing.T) {
	for name, x := range map[string]struct{ before, flags string }{
		"beside another group":                {before: "group create workers --topic jobs"},
		"beside a provisional group":          {before: "pop --topic jobs --group look --no-ack"},
		"with a tag":                          {flags: "--tag urgent"},
		"from the latest":                     {flags: "--from latest"},
		"from a time":                         {flags: "--from 2026-06-15T11:00:00Z"},
		"with a tag in an ordinary group":     {before: "group create script --topic mails", flags: "--tag urgent"},
		"with a start in a provisional group": {before: "pop --topic mails --group script", flags: "--from latest"},
		"in a further topic that has a group": {before: "group create workers --topic jobs; pop --topic mails --group script"},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				b := newBroker(t)
				for line := range strings.SplitSeq(strings.TrimSuffix("send --topic jobs job; topic create mails;"+x.before, ";"), ";") {
					commandLine(t, b, line)
				}
				before := commandLine(t, b, "export").stdout
				pop := "pop --topic jobs --group script " + x.flags
				r := leasemq(t, nil, strings.Fields(pop+" --addr "+b.Addr)...)
				if after := commandLine(t, b, "export").stdout; r.code != exitError || r.stdout != "" || after != before {
					t.Fatalf("pop exits with %d, prints %q, and leaves:\n%s", r.code, r.stdout, after)
				}
				wantAll(t, r.stderr, "--create", "leasemq peek --topic jobs")

				commandLine(t, b, pop+" --create")
				commandLine(t, b, pop)
				if rules := object(t, commandLine(t, b, "group show script -o json").stdout)["rules"].(map[string]any); rules["hold_ms"] != -1.0 {
					t.Errorf("after --create, the rules are %v", rules)
				}
			})
		})
	}
}

func TestPopBindsAGroupWithoutCreateIfNoJobCanBeLost(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		for _, line := range []string{"send --topic jobs job", "send --topic mails job", "group create ordinary"} {
			commandLine(t, b, line)
		}
		for _, flags := range []string{"--topic jobs --group look --from earliest", "--topic mails --group look", "--topic jobs --group ordinary"} {
			if got := commandLine(t, b, "pop "+flags).stdout; got != "job\n" {
				t.Errorf("pop %s prints %q", flags, got)
			}
		}
		if !isShownProvisional(t, b, "look") || isShownProvisional(t, b, "ordinary") {
			t.Error("the provisional group is not the one that pop has created")
		}
	})
}

func TestWhatMakesAProvisionalGroupOrdinary(t *testing.T) {
	for name, x := range map[string]struct {
		act    func(*testing.T, *simulatedBroker)
		holdMs float64
	}{
		"a worker": {func(t *testing.T, b *simulatedBroker) {
			_, err := dial(t, b).Register(t.Context(), "look", client.RegisterOptions{})
			noError(t, err)
		}, -1},
		"--create": {func(t *testing.T, b *simulatedBroker) {
			wantAll(t, commandLine(t, b, "pop --topic jobs --group look --create").stderr, "no longer provisional")
		}, -1},
		"--hold": {func(t *testing.T, b *simulatedBroker) { commandLine(t, b, "group update look --hold 168h") }, 604_800_000},
		"apply":  {func(t *testing.T, b *simulatedBroker) { applied(t, b, "groups: {look: {hold: 168h}}") }, 604_800_000},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				b := newBroker(t)
				wantAll(t, commandLine(t, b, "pop --topic jobs --group look").stderr, "provisional", "--create")
				file := exported(t, b)
				applied(t, b, file)
				if strings.Contains(file, "hold") || !isShownProvisional(t, b, "look") {
					t.Fatalf("the group is not provisional, or its hold is exported:\n%s", file)
				}
				x.act(t, b)
				commandLine(t, b, "pop --topic jobs --group look")
				rules := object(t, commandLine(t, b, "group show look -o json").stdout)["rules"].(map[string]any)
				if rules["hold_ms"] != x.holdMs || isShownProvisional(t, b, "look") {
					t.Errorf("the group is still provisional, or has the wrong hold: %v", rules)
				}
			})
		})
	}
}

func TestPopSaysThatAProvisionalGroupHasMissedMessages(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const pop, missed = "pop --topic jobs --group script", "has missed 2 deleted messages of topic jobs"
		b := newBroker(t)
		commandLine(t, b, "topic create jobs --max-age 1m")
		commandLine(t, b, pop)
		if said := commandLine(t, b, pop).stderr; strings.Contains(said, "missed") {
			t.Errorf("before a loss, pop says %q", said)
		}
		at(t, b, "a\nb\n", "send", "--topic", "jobs")
		time.Sleep(3 * time.Minute)
		wantAll(t, commandLine(t, b, pop).stderr, missed, "--create")
		wantAll(t, commandLine(t, b, pop+" --create").stderr, missed)
		if said := commandLine(t, b, pop).stderr; strings.Contains(said, "missed") {
			t.Errorf("for an ordinary group, pop says %q", said)
		}
	})
}
