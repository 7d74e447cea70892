package main

import (
	"io"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/client"
)

// What is typed wrong ends with exit code 2 in every command, whoever finds it: the flags, the command, or the broker.
// What the broker does not have, or a file that is not there to be sent, is no fault of the command line.
func TestWrongCommandLines(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "x\n", "send", "--topic", "t")
		at(t, b, "", "group", "create", "g")
		long := strings.Repeat("x", 256)
		for _, c := range []struct {
			args string // "" stands for an empty argument
			says string
		}{
			{"lst", `unknown command "lst"`},
			{"tpoic list", "did you mean topic?"},
			{"topic lst", "did you mean list?"},
			{"publish", "did you mean send?"},
			{"create", "did you mean topic create?"},
			{"help nonsense", `unknown command "nonsense"`},
			{"completion tcsh", `unknown command "tcsh"`},
			{"pop --topc t", "did you mean --topic?"},
			{"pop -topic t", "did you mean --topic?"},
			{"group create g --invis 5s", "did you mean --invisible?"},
			{"pop t", "did you mean --topic t?"},
			{"stats now", `"now": 'leasemq stats' takes only flags`},
			{"topic create", "the name of a topic; it has 0"},
			{"session fence", "the number of a session, as session list shows it; it has 0"},
			{"dlq show --group g", "the ID of a message, as dlq list --all shows it; it has 0"},
			{"broker --retention-hard-size 50 --data ''", "50GB"},
			{"topic list -o yaml", `invalid argument "yaml" for --output: it is one of text, json`},

			{"topic create größe", "'ö' is not"},
			{"topic create ''", "no name"},
			{"topic create .t", "a dot"},
			{"topic create %DLQ%g", "reserved"},
			{"topic create x --queues 0", "1 to 1024"},
			{"topic create x --queues many", `invalid argument "many" for --queues: a whole number`},
			{"topic create x --queues 99999999999999999999", "out of range"},
			{"topic create x --unique-for 31d", "limit 2592000000"},
			{"topic update t --queues 1", "cannot be reduced"},
			{"topic update t", "queues unique-for unique-until max-age max-size priorities"},
			{"topic create t --unique-until done", "one of window, started, ended"},
			{"topic update t --max-age 5ms", "max age of 5ms, the least is 1s"},
			{"topic create x --max-size 10", "max size of 10B, the least is 64KB"},
			{"topic create x --max-size huge", "a size like"},
			{"topic purge a/b", "'/' is not"},
			{"topic delete a/b", "'/' is not"},
			{"group create g/h", "'/' is not"},
			{"group create h --invisible 1ms", "at least 10"},
			{"group create h --invisible 7h", "limit"},
			{"group create h --heartbeat 2s --session-timeout 1s", "session timeout"},
			{"group create h --max-failures 300", "1 to 254"},
			{"group create h --max-in-flight 99999", "limit 10000"},
			{"group update g --max-renewals -2", "-1 for any number"},
			{"group update g --max-renewals 0", "-1 is for any number"},
			{"group update g --max-in-flight 0", "--max-in-flight: more than 0"},
			{"group update g --back-off-min 0s", "--back-off none"},
			{"group update g", "name a rule"},
			{"group create h --invisible 0", "--invisible: more than 0"},
			{"topic create x --unique-for 0", "--unique-for: more than 0"},
			{"topic update t --queues 0", "1 to 1024"},
			{"group update g --hold soon", "a duration like 7d"},
			{"group show g/h", "'/' is not"},
			{"group delete g/h", "'/' is not"},

			{"send --topic a/b", "--topic"},
			{"send --topic t --queue 9", "no queue 9"},
			{"send --topic t --queue 1024", "0 to 1023"},
			{"send --topic t --key " + long, "limit 255"},
			{"send --topic t --tag " + long, "limit 255"},
			{"send --topic t --unique-key " + long, "limit 255"},
			{"send --topic t --delay 5", `invalid argument "5" for --delay: a duration like`},
			{"send --topic t --delay 366d", "365 days"},
			{"send --topic t --at 1800", "a time like"},
			{"send --topic t --from-line 2 x", "--from-line"},
			{"send --topic t --queue 9 x", "leasemq: SEND: INVALID: the topic has no queue 9"},
			{"send --topic t --timeout 0", "--timeout"},
			{"pop --topic t --group g/h", "--group"},
			{"pop --topic t --group g --max 0", "at least 1"},
			{"group advise g --margin 500m", "--margin 8h20m0s: at most 1m0s"},
			{"actions --max 0", "--max 0: at least 1"},
			{"lease list --group g --max -1", "--max -1: at least 1"},
			{"pop --topic t --group g --invisible 7h", "limit"},
			{"pop --topic t --group g --create --tag " + long, "limit 255"},
			{"peek --topic t --max 0", "--max 0: 1 to 256"},
			{"peek --topic t --max 300", "--max 300: 1 to 256"},
			{"peek --topic t --queue 9", "no queue 9"},
			{"delay list --topic t --max 0", "at least 1"},
			{"delay list --topic t --from x", "a time like"},
			{"delay recall --topic t x", "not the id of a delayed message"},
			{"delay reschedule --topic t x --delay 1s", "not the id of a delayed message"},
			{"bench send --topic b/c", "'/' is not"},
			{"bench send --producers 0", "--producers"},
			{"bench send --goal fast", "goal"},
		} {
			args := strings.Fields(c.args)
			for i := range args {
				args[i] = strings.Trim(args[i], "'")
			}
			r := leasemq(t, strings.NewReader("x\n"), append(args, "--addr", b.Addr)...)
			if r.code != exitUsage || !strings.Contains(r.stderr, c.says) || !strings.HasSuffix(r.stderr, "--help'.\n") {
				t.Errorf("leasemq %.80s: exit code %d; %q in %s", c.args, r.code, c.says, r.stderr)
			}
		}
		for _, args := range []string{
			"broker --watermark 101", "broker --segment-size 1", "broker --segment-size 1X", "broker --retention -1s", "broker --listen a/b", "broker --profile here",
			"broker --watermark 9x%", "broker --data=", "broker --data cli_usage_test.go",
			"topic list --addr tcp://here", "topic list --addr=",
		} {
			if r := leasemq(t, nil, append(strings.Fields(args), "--timeout", "1s")...); r.code != exitUsage {
				t.Errorf("leasemq %s: exit code %d, %s", args, r.code, r.stderr)
			}
		}
		if got := list(t, at(t, b, "", "topic", "list", "-o", "json").stdout); len(got) != 1 {
			t.Errorf("wrong command lines have made topics: %v", got)
		}
	})
}

func TestShortNames(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "topic", "create", "t")
		at(t, b, "", "group", "create", "g")
		for _, x := range [][2]string{
			{"topic ls", "\nt "}, {"group ls", "\ng "}, {"delay ls --topic t", "ID "}, {"topic rm t", "t deleted"}, {"group rm g", "g deleted"},
		} {
			if r := at(t, b, "", strings.Fields(x[0])...); !strings.Contains(r.stdout, x[1]) {
				t.Errorf("leasemq %s says %q", x[0], r.stdout)
			}
		}
		if version, flag := leasemq(t, nil, "version").stdout, leasemq(t, nil, "--version").stdout; version != flag {
			t.Errorf("version says %q, --version %q", version, flag)
		}
	})
}

func TestOtherWordsSuggestCurrentCommands(t *testing.T) {
	root := (&app{stdin: strings.NewReader(""), stdout: io.Discard, stderr: io.Discard}).rootCommand()
	isCommand := func(words string) bool {
		found, rest, err := root.Find(strings.Fields(words))
		return err == nil && found != root && len(rest) == 0
	}
	for word, meant := range otherWords {
		if isCommand(word) {
			t.Errorf("%q is a command, so %q is never suggested for it", word, meant)
		}
		if !isCommand(meant) {
			t.Errorf("%q is suggested for %q, but is no command", meant, word)
		}
	}
	for word, want := range map[string]string{"cancel": "message cancel", "import": "apply"} {
		if err := onlyCommands(root, []string{word}); !strings.HasSuffix(err.Error(), suggestionText(want)) {
			t.Errorf("%v, want the suggestion %q", err, want)
		}
	}
}

func TestTheAdviceToGrantARightDoesNotDependOnTheMessage(t *testing.T) {
	for _, x := range []struct {
		status     client.Status
		reason     client.Reason
		wantAdvice bool
	}{
		{client.StatusNotAllowed, client.ReasonNone, true},
		{client.StatusNotAllowed, client.ReasonNotGrantable, false},
		{client.StatusTopicNotFound, client.ReasonCreateDenied, true},
		{client.StatusTopicNotFound, client.ReasonNone, false},
	} {
		text := inWords(&client.StatusError{Status: x.status, Reason: x.reason, Message: "other words"})
		if strings.Contains(text, "An administrator can grant it") != x.wantAdvice {
			t.Errorf("%s with the reason %s: %s", x.status, x.reason, text)
		}
	}
}

func TestFirstUseNamesTheMissingRight(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "topic", "create", "orders")
		at(t, b, "", "group", "create", "mail")
		at(t, b, "s3cret", "user", "add", "ada", "--password-file", "-")
		setenv(t, userEnv, "ada")
		setenv(t, passwordEnv, "s3cret")
		at(t, b, "s3cret", "user", "add", "shop", "--password-file", "-",
			"--allow", "send *", "--allow", "consume *", "--allow", "look *")
		setenv(t, userEnv, "shop")
		lacks := func(kind, name string) string {
			return "leasemq: " + strings.ToUpper(kind) + "_NOT_FOUND: no " + kind + " " + name +
				`, and user shop lacks the right "manage ` + kind + ":" + name + `" to create it.` +
				" An administrator can grant it: leasemq user update --help\n"
		}
		for command, want := range map[string]string{
			"pop --topic orders --group billing": lacks("group", "billing"),
			"pop --topic invoices --group mail":  lacks("topic", "invoices"),
			"send --topic invoices x":            lacks("topic", "invoices"),
			"send --topic oders x":               "leasemq: topic oders did not exist; did you mean orders?\n" + lacks("topic", "oders"),
			"peek --topic invoices":              "leasemq: TOPIC_NOT_FOUND: no topic invoices\n",
		} {
			r := leasemq(t, nil, append(strings.Fields(command), "--addr", b.Addr)...)
			if r.code != exitError || r.stderr != want {
				t.Errorf("%s: %+v, want %q", command, r, want)
			}
		}
	})
}

func TestMissingNamesAreReportedWithoutTheRequest(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "group", "create", "g")
		const topic, group = "leasemq: TOPIC_NOT_FOUND: no topic none\n", "leasemq: GROUP_NOT_FOUND: no group none\n"
		for command, want := range map[string]string{
			"group create h --topic none":  topic,
			"group update g --topic none":  topic,
			"topic show none":              topic,
			"group advise none":            group,
			"group reset none --to latest": group,
		} {
			r := leasemq(t, nil, append(strings.Fields(command), "--addr", b.Addr)...)
			if r.code != exitError || r.stderr != want {
				t.Errorf("%s: %+v, want %q", command, r, want)
			}
		}
	})
}
