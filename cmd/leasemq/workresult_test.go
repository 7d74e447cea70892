package main

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/client"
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
	_, history, err := w.client.ShowDead(within(w.T), "g", sent.ID)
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
