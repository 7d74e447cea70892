package main

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/testing/testsize"
)

// writeNpmPackage makes "npm start" run a Node.js program, with its output in the file "output".
func (w *workTest) writeNpmPackage(program string) {
	w.Helper()
	w.writeFile("worker.js", program, 0o644)
	w.writeFile("package.json", `{"scripts":{"start":"node worker.js >>output"}}`, 0o644)
	w.writeFile(".npmrc", "update-notifier=false\noffline=true\ncache=npm-cache\n", 0o644)
}

func TestWorkPersistentUnderNpm(t *testing.T) {
	t.Parallel()
	testsize.NeedPrograms(t, "npm")
	w := newWorkTest(t, "--max-failures", "1")
	long := strings.Repeat("b", 1<<20)
	w.sendText("a@example.com")
	w.sendText(long)
	w.writeNpmPackage(codeBlocks(read(t, "../../docs/other-languages.md"), "js")[0])
	w.drain("exec npm start", "--persistent", "--kill-after", "1m")
	want := []string{"sending mail to a@example.com", "sending mail to " + long}
	if got := w.awaitLines("output", 2); !slices.Equal(slices.Sorted(slices.Values(got)), want) {
		t.Errorf("the worker printed %.100q", got)
	}
	if b := w.backlog(); b.Settled != 2 || b.Dead != 0 {
		t.Errorf("backlog: %+v", b)
	}
}

func TestWorkPerMessageUnderNpm(t *testing.T) {
	t.Parallel()
	testsize.NeedPrograms(t, "npm")
	w := newWorkTest(t, "--max-failures", "2")
	sent := w.sendText("x")
	w.writeNpmPackage(`
		const save = (data, then) => require("net").connect(process.env.LEASEMQ_WORK_SOCKET)
			.end(JSON.stringify({type: "checkpoint", data}) + "\n", then);
		function deep(n) { if (n) deep(n - 1); throw Error("smtp" + " refused") }
		save("one", () => save("two", () => deep(10)));`)
	w.drain(`[ $LEASEMQ_JOB_ATTEMPT = 2 ] || exec npm start; echo $LEASEMQ_JOB_CHECKPOINT >checkpoint; exit 1`)
	w.wantFile("checkpoint", "two\n")
	_, history, err := admin.ShowDead(within(t), w.client, "g", sent.ID)
	if err != nil {
		t.Fatal(err)
	}
	if got := history.Attempts[1].Error; !strings.Contains(got, "Error: smtp refused") {
		t.Errorf("the stored error is %q", got)
	}
}

func TestWorkStoresTheMessageOfANodeError(t *testing.T) {
	t.Parallel()
	testsize.NeedPrograms(t, "node")
	w := newWorkTest(t, "--max-failures", "1")
	sent := w.sendText("x")
	w.drain("exec node " + w.writeFile("throw.js", `throw Error("smtp refused")`, 0o644))
	w.wantDead(sent, client.AttemptFailed, "exit status 1: Error: smtp refused")
}

func TestWorkExplainsMissingDescriptors(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t)
	p := w.start(`exec 3<&- 4>&-; echo 'Error: EBADF: bad file descriptor, write' >&2; exit 1`, "--persistent")
	w.await("the hint", func() bool { return strings.Contains(p.stderr(), "socket in LEASEMQ_WORK_SOCKET") })
}

func TestWorkPassesTheTraceContextOn(t *testing.T) {
	t.Parallel()
	const parent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
	w := newWorkTest(t)
	for _, c := range [][2]string{{parent, "a=b"}, {parent, ""}, {parent, "a=\x00"}, {"nonsense", "a=b"}} {
		w.send(client.Message{Properties: []client.Property{{Name: "traceparent", Value: c[0]}, {Name: "tracestate", Value: c[1]}}})
	}
	worker := w.command(`echo "$TRACEPARENT $TRACESTATE" >>contexts`, "--until-empty")
	w.startCommand(exec.Command("env", append([]string{"TRACEPARENT=outer", "TRACESTATE=outer=1"}, worker.Args...)...)).wantExit(exitOK)
	w.wantFile("contexts", parent+" a=b\n"+parent+" \n"+parent+" \nouter outer=1\n")
}

func TestWorkSocketIsPrivateAndIsRemoved(t *testing.T) {
	t.Parallel()
	for _, signal := range []syscall.Signal{syscall.SIGTERM, syscall.SIGKILL} {
		w := newWorkTest(t)
		p := w.start(`echo $LEASEMQ_WORK_SOCKET >path; exec sleep 600`, "--persistent")
		dir := filepath.Dir(w.awaitLines("path", 1)[0])
		if info, err := os.Stat(dir); err != nil || info.Mode().Perm() != 0o700 {
			t.Fatalf("the directory %s is %v: %v", dir, info, err)
		}
		p.cmd.Process.Signal(signal)
		w.await("the removal", func() bool { _, err := os.Stat(dir); return errors.Is(err, os.ErrNotExist) })
	}
}

// The first process exits when its job has arrived, without reading it. The second one reads it and crashes.
func TestWorkSocketChargesOnlyAJobThatWasRead(t *testing.T) {
	t.Parallel()
	testsize.NeedPrograms(t, "python3")
	if runtime.GOOS != "linux" {
		t.Skip("only Linux reports unread data")
	}
	w := newWorkTest(t, "--max-failures", "1")
	sent := w.sendText("x")
	w.drain("exec python3 "+w.writeFile("worker.py", `
import os, socket, sys
s = socket.socket(socket.AF_UNIX)
s.connect(os.environ["LEASEMQ_WORK_SOCKET"])
s.sendall(b'{"type":"ready"}\n')
s.recv(1, socket.MSG_PEEK)
if not os.path.exists("again"):
    os.mkdir("again")
    sys.exit("not read")
s.recv(4096)
sys.exit("was read")
`, 0o644), "--persistent")
	w.wantDead(sent, client.AttemptFailed, "was read")
}

// The outer shell dies of SIGTERM at once, as many launchers do.
func TestWorkProgramBehindALauncherHasTimeToStop(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t)
	life, sent := w.lifeline(), w.sendText("x")
	w.start(`(trap 'sleep 0.5; echo >cleaned; exit' TERM;`+holdLifeline+`while :; do sleep 0.02; done); exit`, "--kill-after", "5m")
	life.awaitStart()
	at(t, w.broker, "", "message", "cancel", sent.ID.String())
	life.awaitEnd()
	w.wantFile("cleaned", "\n")
}

func TestWorkDoesNotChargeForAnInterpreterThatDisappears(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t, "--max-failures", "1")
	w.sendText("first")
	w.sendText("second")
	interpreter := w.writeFile("interpreter", "#!/bin/sh\nrm $0\n", 0o755)
	p := w.startArgs("work", "--topic", "t", "--group", "g", "--until-empty",
		w.writeFile("script", "#!/usr/bin/env "+interpreter+"\n", 0o755))
	p.wantExit(exitError)
	if b := w.backlog(); b.Settled != 1 || b.Dead != 0 || !strings.Contains(p.stderr(), "names the interpreter") {
		t.Errorf("backlog: %+v", b)
	}
}
