package main

import (
	"io"
	"net"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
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

// startProxy returns the address of a TCP proxy for the broker, and the number of connections that it has accepted.
func (w *workTest) startProxy() (addr string, accepted *atomic.Int32) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		w.Fatal(err)
	}
	accepted = new(atomic.Int32)
	var running sync.WaitGroup
	w.Cleanup(func() { listener.Close(); running.Wait() })
	running.Go(func() {
		for in, err := listener.Accept(); err == nil; in, err = listener.Accept() {
			accepted.Add(1)
			out, err := net.Dial("tcp", w.broker.Addr)
			if err != nil {
				w.Error(err)
				return
			}
			running.Go(func() { io.Copy(out, in); out.Close() })
			running.Go(func() { io.Copy(in, out); in.Close() })
		}
	})
	return listener.Addr().String(), accepted
}

func TestWorkHasAWillBehindAProxyUnlessItHasACloseGrace(t *testing.T) {
	t.Parallel()
	for flag, want := range map[string]struct {
		afterCrashSeconds string
		connections       int32
	}{
		"--workers=1":      {"0", 2},
		"--behind-proxy":   {"0", 2},
		"--close-grace=2s": {"2", 1},
	} {
		t.Run(flag, func(t *testing.T) {
			w := newWorkTest(t)
			proxy, accepted := w.startProxy()
			w.sendText("x")
			worker := w.start("echo >started", "--addr", proxy, flag)
			w.awaitLines("started", 1)
			w.awaitSessionWith(`"after_crash_s":` + want.afterCrashSeconds + ",")
			if got := accepted.Load(); got != want.connections {
				t.Errorf("the worker has opened %d connections, want %d", got, want.connections)
			}
			if log := worker.stderr(); strings.Contains(log, "has no will") || strings.Contains(log, "proxy") {
				t.Errorf("the worker has warned:\n%s", log)
			}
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
