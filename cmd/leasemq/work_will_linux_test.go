package main

import (
	"strconv"
	"strings"
	"syscall"
	"testing"
)

func (w *workTest) awaitSessionWith(text string) {
	w.Helper()
	w.await(text, func() bool {
		return strings.Contains(strings.ReplaceAll(at(w.T, w.broker, "", "session", "list", "-o", "json").stdout, " ", ""), text)
	})
}

func TestWorkHasAWillUnlessItHasACloseGrace(t *testing.T) {
	t.Parallel()
	for flag, seconds := range map[string]string{"--workers=1": "0", "--close-grace=2s": "2", "--close-grace=0": "300"} {
		t.Run(flag, func(t *testing.T) {
			w := newWorkTest(t, "--session-timeout", "5m")
			w.sendText("x")
			w.start("echo >started", flag)
			w.awaitLines("started", 1)
			w.awaitSessionWith(`"after_crash_s":` + seconds + ",")
		})
	}
}

func TestWorkKeepsItsWillUntilTheGuardHasKilledTheJobs(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t)
	w.sendText("x")
	victim := w.start("echo $LEASEMQ_WORK_GUARD >guard; sleep 600 & wait")
	guard, err := strconv.Atoi(w.awaitLines("guard", 1)[0])
	if err != nil {
		t.Fatal(err)
	}
	const hasWill = `"after_crash_s":0,`
	w.awaitSessionWith(hasWill)
	// The guard waits for as long as its input has a writer.
	input, err := syscall.Open("/proc/"+strconv.Itoa(guard)+"/fd/0", syscall.O_WRONLY|syscall.O_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	victim.kill()
	w.awaitSessionWith(hasWill)
	syscall.Close(input)
	w.start("true", "--until-empty").wantExit(exitOK)
}
