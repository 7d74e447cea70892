package main

import (
	"os"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/client"
)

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
			w.await("the warning", func() bool { return strings.Contains(p.stderr(), "its task declares none") })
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
