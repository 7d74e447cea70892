package main

import (
	"fmt"
	"strings"
	"testing"
)

func TestGroupKeyKeepsTheLimitThatItDoesNotName(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "group", "create", "g", "--max-per-key", "1", "--max-key-rate", "50")
		for _, step := range []struct{ flags, limits, note string }{
			{"--rate 1000", "1 1000", "keeps the group's limit as its own --running 1"},
			{"--running 20", "20 1000", ""},
			{"--rate 5", "20 5", ""},
			{"--pause", "0 5", "--running 20 ends the pause"},
			{"--rate 7", "1 7", "ended the pause"},
			{"--running -1", "-1 7", ""},
			{"--clear", "", ""},
			{"--running 3", "3 50", "its own --rate 50"},
		} {
			r := at(t, b, "", append([]string{"group", "key", "g", "a"}, strings.Fields(step.flags)...)...)
			limits := ""
			for _, k := range list(t, at(t, b, "", "group", "keys", "g", "-o", "json").stdout) {
				limits = fmt.Sprint(k["max_running"], " ", k["max_rate"])
			}
			if limits != step.limits || !strings.Contains(r.stderr, step.note) || step.note == "" && r.stderr != "" {
				t.Errorf("%s: limits %q, want %q; note %q, want %q", step.flags, limits, step.limits, r.stderr, step.note)
			}
		}
	})
}

func TestGroupUpdateListsWhatAProfileChanges(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "group", "create", "g", "--max-failures", "3")
		note := at(t, b, "", "group", "update", "g", "--profile", "jobs", "--max-expiries", "9").stderr
		if !strings.Contains(note, "--max-failures from 3 to 25") || strings.Contains(note, "max-expiries") {
			t.Errorf("note: %q", note)
		}
		if !strings.Contains(note, "--max-session-losses from no limit to 3") {
			t.Errorf("the note omits a limit that is now enforced: %q", note)
		}
	})
}

func TestUserUpdateListsTheRightsThatItRemoves(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "correct horse battery\n", "user", "add", "ada", "--password-file", "-")
		setenv(t, userEnv, "ada")
		setenv(t, passwordEnv, "correct horse battery")
		at(t, b, "staple staple staple\n", "user", "add", "shop", "--password-file", "-",
			"--allow", "send topic:orders", "--allow", "send topic:mails")
		note := at(t, b, "", "user", "update", "shop", "--allow", "send topic:mails").stderr
		if !strings.Contains(note, `removed "send topic:orders"`) || strings.Contains(note, "mails") {
			t.Errorf("note: %q", note)
		}
	})
}

func TestSendWarnsOfAKeyThatAnOrderedGroupIgnores(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		warnings := func(topic, flag string) int {
			return strings.Count(at(t, b, "1\n2\n3\n", "send", "--topic", topic, flag, "k").stderr, "use --order-key")
		}
		at(t, b, "", "group", "create", "g", "--ordered")
		if n := warnings("jobs", "--key"); n != 1 {
			t.Errorf("%d warnings before the first pop of the group", n)
		}
		at(t, b, "", "pop", "--topic", "jobs", "--group", "g")
		if n := warnings("jobs", "--key"); n != 1 {
			t.Errorf("%d warnings for the topic of the group", n)
		}
		if n := warnings("jobs", "--order-key") + warnings("other", "--key"); n != 0 {
			t.Errorf("%d warnings with an order key, or for another topic", n)
		}
	})
}

func TestDLQRetryOfAnIDThatIsNoDeadLetterFails(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "group", "create", "g")
		const id = "6553f100-0000000000000f80"
		for _, verb := range []string{"retry", "drop"} {
			r := leasemq(t, nil, "dlq", verb, "--group", "g", "--id", id, "--addr", b.Addr)
			if r.code != exitError || !strings.Contains(r.stderr, id) {
				t.Errorf("%s: exit code %d, %q", verb, r.code, r.stderr)
			}
		}
	})
}
