//go:build unix

package main

import (
	"os/exec"
	"strings"
	"testing"
)

// asConsumer returns a function that starts a persistent worker whose user may only consume, and an administrator's shell.
func (w *workTest) asConsumer() (start func(script string) *workProcess, operator *typist) {
	secret := w.writeFile("secret", "a password for a test", 0o600)
	operator = startTypist(w.T, w.dir, addrEnv+"="+w.broker.Addr, "LEASEMQ_USER=ada", "LEASEMQ_PASSWORD_FILE="+secret)
	operator.runAll("leasemq user add ada --password-file secret\n" +
		"leasemq user add billing --password-file secret --allow 'consume topic:t' --allow 'consume topic:new' --allow 'consume group:g'\n")
	return func(script string) *workProcess {
		login := []string{"LEASEMQ_USER=billing", "LEASEMQ_PASSWORD_FILE=" + secret}
		return w.startCommand(exec.Command("env", append(login, w.command(script, "--persistent").Args...)...))
	}, operator
}

// runCommandOf runs the command with which the error of a refused worker ends.
func (s *typist) runCommandOf(p *workProcess) {
	s.t.Helper()
	p.wantExit(exitError)
	_, command, ok := strings.Cut(p.stderr(), "have an operator run: ")
	if !ok {
		s.t.Fatalf("the error has no command:\n%s", p.stderr())
	}
	command, _, _ = strings.Cut(command, "\n")
	s.runAll(command + "\n")
}

func TestTheCommandInTheErrorOfARefusedWorkerLetsItStartAndTick(t *testing.T) {
	t.Parallel()
	for name, x := range map[string]struct{ ready, job string }{
		"a task on a new topic": {
			`"subscriptions":[{"topic":"new","priorities":true,"tasks":["sweep"],"unique_rules":{"sweep":{"unique_until":"ended"}}}],` +
				`"schedules":[{"name":"sweep","topic":"new","tag":"sweep","every_ms":1000,"body":"{}"}]`,
			`"tag":"sweep"`,
		},
		"a task with a priority": {
			`"subscriptions":[{"priorities":true,"tasks":["sweep"]}],` +
				`"schedules":[{"name":"sweep","tag":"sweep","every_ms":1000,"body":"{}","priority":"high","skip_if_open":true}]`,
			`"body":"{}"`,
		},
		"no task":              {`"schedules":[{"name":"poll","every_ms":1000,"tag":"a b","body":"-it's 100%\n"}]`, `"body":"-it's 100%\n"`},
		"the topic's own rule": {`"subscriptions":[{"topic":"new","unique_until":"ended","unique_for_ms":90000}]`, ""},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newWorkTest(t)
			start, operator := w.asConsumer()
			w.writeFile("ready", `{"type":"ready",`+x.ready+"}\n", 0o600)
			const script = `cat ready >&4; while next; do printf '%s\n' "$line" >>jobs; say done; done`
			operator.runCommandOf(start(script))
			p := start(script)
			if x.job == "" {
				operator.runAll("leasemq send --topic new hello\n")
			}
			wantAll(t, w.awaitLines("jobs", 1)[0], x.job)
			if strings.Contains(p.stderr(), "does not apply") {
				t.Errorf("the command has stored another value than the worker declares:\n%s", p.stderr())
			}
		})
	}
}

func TestAProcessIsReplacedAlthoughItsScheduleWasDeletedMeanwhile(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t)
	start, operator := w.asConsumer()
	const script = `ready ',"subscriptions":[{"tasks":["sweep"]}],"schedules":[{"name":"sweep","tag":"sweep","cron":"0 0 29 2 *"}]'; ` +
		`next; echo job >>jobs; echo '{"type":"retire"}' >&4; say done; next`
	operator.runCommandOf(start(script))
	start(script)
	operator.runAll("leasemq send --topic t --tag sweep first\n")
	w.awaitLines("jobs", 1)
	operator.runAll("leasemq schedule delete sweep\n")
	for n := 2; n <= 3; n++ { // the second process may have started before the deletion
		operator.runAll("leasemq send --topic t --tag sweep further\n")
		w.awaitLines("jobs", n)
	}
}
