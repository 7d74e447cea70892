package main

import (
	"os"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/client"
)

func TestWorkFailsAnAttemptAtTheTimeoutOfItsTag(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t, "--max-failures", "1")
	stops := w.send(client.Message{Tag: "slow", Body: []byte("stops")})
	hangs := w.send(client.Message{Tag: "slow", Body: []byte("hangs")})
	stuck := w.send(client.Message{Tag: "slow", Body: []byte("stuck")})
	w.drain(`ready ',"subscriptions":[{"timeouts_ms":{"slow":50}}]'
		while next; do case $line in
			*stuck*) say stack ',"file":"a.sh","line":7,"traceback":"in sleep"'; exec sleep 1000;;
			*hangs*) exec sleep 1000;;
			*) next; echo "$line" >cancel; say fail ',"error":"stopped"';;
		esac; done`, "--persistent", "--kill-after", "1s")
	w.wantFile("cancel", `{"type":"cancel","job":1,"cause":"timeout","error":"the attempt exceeded its timeout of 50ms","timed_out":true}`+"\n")
	w.wantDead(stops, client.AttemptFailed, "stopped")
	w.wantDead(hangs, client.AttemptFailed, "the attempt exceeded its timeout of 50ms")
	w.wantDead(stuck, client.AttemptFailed, "the attempt exceeded its timeout of 50ms [at a.sh:7]")
}

func TestWorkTellsAJobThatItsAttemptIsTheLast(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t, "--max-failures", "3")
	w.sendText("x")
	w.drain(`echo "${LEASEMQ_JOB_LAST_ATTEMPT-no}" >>per-message; exit 1`)
	w.wantFile("per-message", "no\nno\ntrue\n")

	w.send(client.Message{Tag: "twice"})
	p := w.drain(`ready ',"subscriptions":[{"retries":{"twice":1}}]'
		while next; do case $line in *'"last_attempt":true'*) echo true;; *) echo no;; esac >>persistent; say fail; done`, "--persistent")
	w.wantFile("persistent", "no\ntrue\n")
	if log := p.stderr(); !strings.Contains(log, "no retries left") || strings.Contains(log, "rejected") {
		t.Error("the log should say that the job has used up its retries")
	}
}

func TestWorkSaysWhatItsShutdownWaitsFor(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t)
	w.sendText("x")
	p := w.start(`echo >started; until [ -e go ]; do sleep 0.02; done`, "--finish-within", "1h")
	w.awaitLines("started", 1)
	p.cmd.Process.Signal(os.Interrupt)
	w.await("the log", func() bool {
		return strings.Contains(p.stderr(), `jobs=1 at_most=1h0m0s hint="to stop now, press Ctrl-C again`)
	})
	w.writeFile("go", "", 0o600)
	p.wantExit(exitOK)
}
