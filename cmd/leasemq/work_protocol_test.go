package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/system/clienthook"
)

// wantResult checks the result of a job that is done. If lost is not empty, the result was discarded for that reason.
func (w *workTest) wantResult(sent client.SendResult, result, lost string) {
	w.Helper()
	end, err := w.client.Wait(within(w.T), client.JobRef{ID: sent.ID})
	switch {
	case end.Ending != client.EndingDone:
		w.Errorf("the job with the result %.40q ended as %q: %v", result+lost, end.Ending, err)
	case lost != "" && (!errors.Is(err, client.ErrResultLost) || !strings.Contains(err.Error(), lost)):
		w.Errorf("got the error %v, want a lost result with %q", err, lost)
	case lost == "" && (err != nil || !end.HasResult || string(end.Result) != result):
		w.Errorf("got the result %.40q (stored: %t, %v), want %.40q", end.Result, end.HasResult, err, result)
	}
}

func (w *workTest) wantOutput(sent client.SendResult, want string, incomplete bool) {
	w.Helper()
	job, err := w.client.InspectJob(within(w.T), client.JobRef{ID: sent.ID})
	if err != nil || job.Ending != client.EndingDone || string(job.Output) != want || job.OutputIncomplete != incomplete {
		w.Errorf("the job is %q with the output %.40q (incomplete: %t, %v), want done with %q (%t)",
			job.Ending, job.Output, job.OutputIncomplete, err, want, incomplete)
	}
}

func TestWorkStoresStdoutAsResult(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t, "--max-failures", "2")
	zeros := func(n int) client.SendResult { return w.sendText(fmt.Sprintf("head -c %d /dev/zero", n)) }
	empty, largest, tooLarge, huge := zeros(0), zeros(client.MaxResultBytes), zeros(client.MaxResultBytes+1), zeros(8<<20)
	retried := w.sendText(`echo "attempt $LEASEMQ_JOB_ATTEMPT"; [ "$LEASEMQ_JOB_ATTEMPT" = 2 ]`)
	leftBehind := w.sendText(`sleep 1000 & printf 'a\377'`)
	streamed := w.sendText(`echo '{"type":"output","data":"live"}' >&4; echo stored`)
	p := w.drain(`eval "$(cat)"`, "--result", "stdout")

	w.wantResult(empty, "", "")
	w.wantResult(largest, strings.Repeat("\x00", client.MaxResultBytes), "")
	w.wantResult(tooLarge, "", "larger than the limit of 262144 bytes")
	w.wantResult(huge, "", "larger than the limit of 262144 bytes")
	w.wantResult(retried, "attempt 2\n", "")
	w.wantResult(leftBehind, "a\xff", "")
	w.wantResult(streamed, "stored\n", "")
	w.wantOutput(streamed, "live", false)
	if !strings.Contains(p.stderr(), "its result is discarded") {
		t.Error("the discarded results are not logged")
	}
	w.start("ready", "--result", "stdout", "--persistent").wantExit(exitUsage)
}

func TestWorkResultAndOutputLines(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t, "--max-failures", "1")
	var script strings.Builder
	job := func(lines ...string) client.SendResult {
		sent := w.sendText("x")
		w.writeFile(sent.ID.String(), strings.Join(lines, "\n")+"\n", 0o600)
		fmt.Fprintf(&script, "next; sed s/JOB/$job/ %s >&4\n", sent.ID)
		return sent
	}
	done := func(fields string) string { return `{"type":"done",` + fields + `,"job":JOB}` }
	output := func(fields string) string { return `{"type":"output","job":JOB,` + fields + `}` }
	huge := strings.Repeat(`},\"`, 1<<20)

	text := job(output(`"data":"é"`), output(`"data_base64":"/w=="`), done(`"result":"é\n"`), output(`"data":"late"`))
	object, empty := job(done(`"result":{"a":[1]}`)), job(done(`"result":""`))
	duplicate := job(`{"type":"duplicate","job":JOB,"result_base64":"/w=="}`)
	escaped := job(done(`"result":"` + strings.Repeat(`\u0000`, client.MaxResultBytes) + `"`))
	tooLarge := job(done(`"result":"` + strings.Repeat("x", client.MaxResultBytes+1) + `"`))
	hugeText, hugeObject := job(done(`"result":"`+huge+`"`)), job(done(`"result":{"a":["`+huge+`",{}],"b":1}`))
	badBase64, stated := job(done(`"result_base64":"?"`)), job(done(`"result_error":"it is a set"`))
	flood := job(output(`"data":"start"`), output(`"data":"`+huge+`"`), output(`"data":"end"`), done(`"result":"ok"`))
	failed := job(`{"type":"fail","job":JOB,"error":"no mail","file":"app/mail.js","line":12,"traceback":"at send"}`)
	oddFields := job(`{"type":"reject","job":JOB,"error":"odd","file":7,"line":"first","traceback":["a"]}`)
	w.drain("ready\n"+script.String()+"next", "--persistent")

	w.wantResult(text, "é\n", "")
	w.wantOutput(text, "é\xff", false)
	w.wantResult(object, `{"a":[1]}`, "")
	w.wantResult(empty, "", "")
	w.wantResult(duplicate, "\xff", "")
	w.wantResult(escaped, strings.Repeat("\x00", client.MaxResultBytes), "")
	for _, sent := range []client.SendResult{tooLarge, hugeText, hugeObject} {
		w.wantResult(sent, "", "262144")
	}
	w.wantResult(badBase64, "", "result_base64 is not valid")
	w.wantResult(stated, "", "it is a set")
	w.wantResult(flood, "ok", "")
	w.wantOutput(flood, "start", true)
	w.wantDead(failed, client.AttemptFailed, "no mail [at app/mail.js:12]")
	if got := w.traceback(failed); got != "at send" {
		t.Errorf("the traceback is %q", got)
	}
	w.wantDead(oddFields, client.AttemptRejected, "odd")
}

// traceback returns the traceback of a dead job.
func (w *workTest) traceback(sent client.SendResult) string {
	w.Helper()
	_, history, err := admin.ShowDead(within(w.T), w.client, "g", sent.ID)
	if err != nil {
		w.Fatal(err)
	}
	return history.Traceback
}

func TestWorkKeepsTheEndOfStandardError(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t, "--max-failures", "1")
	const complain = `seq -f 'line %g' 5000 >&2; `
	failed, rejected := w.sendText("3"), w.sendText("65")
	w.drain(complain + `exit "$(cat)"`)
	crashed := w.sendText("x")
	w.drain("ready; next; "+complain+"exit 1", "--persistent")
	for _, sent := range []client.SendResult{failed, rejected, crashed} {
		got := w.traceback(sent)
		if !strings.HasPrefix(got, "line 4182\n") || !strings.HasSuffix(got, "\nline 5000") {
			t.Errorf("the traceback has %d bytes and starts with %.20q, want the lines 4182 to 5000", len(got), got)
		}
	}
}

// stepPrelude gives scripts the function step OP [FIELDS], which makes a request and appends its reply to a file.
const stepPrelude = `
step() { say step ",\"request\":1,\"op\":\"$1\"$2"; next; echo "${line#*\"request\":1}" >>replies; }
`

func TestWorkReplaysTheStepsOfAShellScript(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t)
	sent := w.send(client.Message{Tag: "parent"})
	w.start(stepPrelude+`ready ',"steps":["parent"]'
		while next; do
			step begin ',"name":"a"'
			case $line in *saved*) ;; *) step save ',"name":"a","data_base64":"/w=="';; esac
			step sleep ',"name":"nap","duration_ms":50'
			say done ',"result":"awake"'
		done`, "--persistent")
	if end, err := w.client.Wait(within(t), client.JobRef{ID: sent.ID}); err != nil || string(end.Result) != "awake" {
		t.Fatalf("the job has ended as %+v with the error %v", end, err)
	}
	w.wantFile("replies", `,"next_is_new":true}
,"next_is_new":true}
,"stopped":"suspended","error":"leasemq: the job is suspended"}
,"saved":true,"data_base64":"/w=="}
,"next_is_new":true}
`)
}

func TestWorkPausesOnlyTheBranchOfALineAndKeepsTheRulesOfPlainSteps(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t, "--max-failures", "2")
	sent := w.sendText("")
	w.start(stepPrelude+`ready ',"steps":true,"step_recovery":true'
		next
		step fail ',"name":"plain","error":"no"'
		step proceed ',"name":"last","failed":["plain"],"save":["plain"]'
		step fail ',"name":"last","error":"no","saves_failure":true,"rejected":true'
		step wait ',"name":"approved","in_branch":true'
		step fail ',"name":"flaky","error":"no","saves_failure":true,"delay_ms":1,"in_branch":true'
		step save ',"name":"other"'
		say postpone; next
		step begin ',"name":"plain"'
		step begin ',"name":"last"'
		step begin ',"name":"flaky"'
		say done ',"result":"ok"'; next`, "--persistent")
	w.wantResult(sent, "ok", "")
	replies, _ := os.ReadFile(filepath.Join(w.dir, "replies"))
	lines := strings.Split(string(replies), "\n")
	for i, want := range []string{
		3: `"stopped":"suspended".*"only_branch":true`,
		4: `"stopped":"retrying".*only the last try, as step.Failed.*"only_branch":true`,
		5: `^}$`,
		6: `"error":"no".*"failed":true.*"may_be_plain":true`,
		7: `"error":"no".*"failed":true}$`,
		8: `"failures":1,"at_group_limit":true,"last_try":true}$`,
	} {
		if len(lines) <= i || !regexp.MustCompile(want).MatchString(lines[i]) {
			t.Errorf("reply %d does not match %s:\n%s", i, want, replies)
		}
	}
}

func TestWorkKeepsAJobWithStepsFromProcessesThatDeclareNone(t *testing.T) {
	t.Parallel()
	for name, start := range map[string]func(*workTest) *workProcess{
		"per message": func(w *workTest) *workProcess { return w.start(`true`) },
		"persistent": func(w *workTest) *workProcess {
			return w.start(`ready ',"steps":7'; while next; do say done; done`, "--persistent")
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newWorkTest(t)
			w.sendText("x")
			first := w.start(stepPrelude+`ready ',"steps":true'; next; step save ',"name":"a"'; next; say fail; next`,
				"--persistent", "--finish-within", "1s")
			w.awaitLines("replies", 1)
			first.cmd.Process.Signal(os.Interrupt)
			first.wantExit(exitOK)
			p := start(w)
			w.await("the warning", func() bool { return strings.Contains(p.stderr(), "a version without steps") })
			if w.backlog().Open != 1 {
				t.Error("the job has ended")
			}
		})
	}
}

func TestWorkRefusesBadStepLines(t *testing.T) {
	t.Parallel()
	for want, script := range map[string]string{
		"declares no steps":   `ready; next; step begin ',"name":"a"'`,
		"op of the step":      `ready ',"steps":true'; next; step jump`,
		"must send one child": `ready ',"steps":true'; next; step send ',"name":"a"'; say done; next`,
		"store it elsewhere": `ready ',"steps":true'; next
			step save ",\"name\":\"a\",\"data\":\"$(head -c 3000000 /dev/zero | tr '\0' x)\""; say done; next`,
	} {
		t.Run(want, func(t *testing.T) {
			t.Parallel()
			w := newWorkTest(t, "--max-failures", "1")
			sent := w.sendText("x")
			w.start(stepPrelude+script, "--persistent")
			end, err := w.client.Wait(within(t), client.JobRef{ID: sent.ID})
			if err != nil || end.Ending != client.EndingDead || !strings.Contains(end.Error, want) {
				t.Errorf("the job has ended as %+v with the error %v", end, err)
			}
		})
	}
}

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
		if rules, err := clienthook.Of(w.client).GroupRules(within(t), group); err != nil || rules.MaxFailures != want {
			t.Errorf("group %s allows %d failures, want %d; %v", group, rules.MaxFailures, want, err)
		}
		if warned := regexp.MustCompile("group=" + group + " .*setting=max-failures").MatchString(p.stderr()); warned != (want < 25) {
			t.Errorf("group %s: warned is %v:\n%s", group, warned, p.stderr())
		}
	}
}

func TestWorkStatedRules(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t, "--max-failures", "7")
	p := w.drain(`ready ',"subscriptions":[{"group":"new"},{"group":"g","rules":{"max-failures":3,"invisible":"60m","ordered":false}},`+
		`{"topic":"u","group":"new","rules":{"max_failures":3,"ordered":true,"max_total":"90000ms"}}]'; next`,
		"--persistent", "--workers", "2")
	created, err := clienthook.Of(w.client).GroupRules(within(t), "new")
	if err != nil || created.MaxFailures != 3 || !created.Ordered || created.MaxTotalMs != 90_000 || created.MaxExpiries != 5 {
		t.Errorf("the new group has %+v: %v", created, err)
	}
	if kept, err := clienthook.Of(w.client).GroupRules(within(t), "g"); err != nil || kept.MaxFailures != 7 {
		t.Errorf("the existing group has %+v: %v", kept, err)
	}
	if log := p.stderr(); strings.Count(log, "does not apply") != 1 || !strings.Contains(log, "setting=max-failures declared=3 value=7") {
		t.Error("the log must have exactly one warning, about max-failures")
	}
}

func TestWorkWarnsIfTheOrderOfItsGroupExcludesTheStatedFairness(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t, "--ordered")
	p := w.drain(`ready ',"rules":{"fair":true}'; next`, "--persistent")
	if log := p.stderr(); !strings.Contains(log, "the group is not fair") {
		t.Errorf("the log has no warning:\n%s", log)
	}
}

func TestWorkFillsTheRulesOfEachGroupFromItsProfile(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t)
	for _, group := range []string{"plain", "stated"} {
		at(t, w.broker, "", "group", "create", group)
	}
	w.drain(`ready ',"subscriptions":[{"group":"plain"},{"group":"stated","rules":{"profile":"events"}}]'; next`,
		"--persistent", "--workers", "2")
	for group, want := range map[string]uint8{"plain": 25, "stated": 16} {
		if rules, err := clienthook.Of(w.client).GroupRules(within(t), group); err != nil || rules.MaxFailures != want {
			t.Errorf("group %s allows %d failures, want %d; %v", group, rules.MaxFailures, want, err)
		}
	}
}

func TestWorkRefusesBadRules(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t)
	for says, rules := range map[string]string{
		"did you mean max-failures?":            `{"max_failure":3}`,
		`"assigned" is not a rule`:              `{"assigned":true}`,
		`invalid value "90" for the rule hold`:  `{"hold":90}`,
		`invalid value "[1]" for the rule hold`: `{"hold":[1]}`,
		"max-failures cannot be 0":              `{"max_failures":0}`,
		"group new: ":                           `{"invisible":"1h","max_invisible":"1m"}`,
		"max-failures is stated as both":        `{"max_failures":1,"max-failures":2}`,
	} {
		p := w.start(fmt.Sprintf(`ready ',"subscriptions":[{"group":"new","rules":%s}]'; next`, rules), "--persistent")
		p.wantExit(exitError)
		if log := p.stderr(); !strings.Contains(log, says) || strings.Contains(log, "restarted") {
			t.Errorf("%s: the log does not say %q at once:\n%s", rules, says, log)
		}
	}
	if _, err := clienthook.Of(w.client).GroupRules(within(t), "new"); err == nil {
		t.Error("the group was created without its rules")
	}
}
