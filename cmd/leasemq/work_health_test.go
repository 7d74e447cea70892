package main

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"syscall"
	"testing"
)

var workHealthAt = regexp.MustCompile(`serving /healthz and /readyz" address=(\S+)`)

// probes returns a function that reports the answers of a worker's /healthz and /readyz, as in "200 503 starting".
func (w *workTest) probes(p *workProcess) func() string {
	w.Helper()
	w.await("the health port", func() bool { return workHealthAt.MatchString(p.stderr()) })
	url := "http://" + workHealthAt.FindStringSubmatch(p.stderr())[1]
	return func() string {
		alive, _ := getHTTP(w.T, url+"/healthz")
		ready, text := getHTTP(w.T, url+"/readyz")
		return fmt.Sprint(alive, ready, " "+strings.TrimSpace(text))
	}
}

func (w *workTest) wantProbes(probes func() string, when, want string) {
	w.Helper()
	if got := probes(); got != want {
		w.Fatalf("%s, the probes answer %q, want %q", when, got, want)
	}
}

func (w *workTest) awaitLog(p *workProcess, text string, times int) {
	w.Helper()
	w.await(fmt.Sprintf("%d times %q in the log", times, text), func() bool { return strings.Count(p.stderr(), text) >= times })
}

func TestWorkIsReadyAfterStartupAndRegistration(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t)
	p := w.start(`until [ -e loaded-$LEASEMQ_WORK_INDEX ]; do sleep 0.02; done; ready
		while next; do echo >>jobs; until [ -e finish ]; do sleep 0.02; done; say done; done`,
		"--persistent", "--workers", "2", "--health", "127.0.0.1:0", "--finish-within", "5m")
	probes := w.probes(p)
	w.writeFile("loaded-0", "", 0o644)
	w.sendText("x")
	w.awaitLines("jobs", 1)
	w.wantProbes(probes, "while one of two processes is loading", "200 503 starting")

	w.broker.Kill()
	w.writeFile("loaded-1", "", 0o644)
	w.awaitLog(p, "a process is ready", 2)
	w.wantProbes(probes, "before the second process has registered", "200 503 starting")
	w.broker = startBroker(t, w.broker.Dir, w.broker.Addr)
	w.await("readiness", func() bool { return probes() == "200 200 ready" })

	p.cmd.Process.Signal(syscall.SIGTERM)
	w.await("the shutdown", func() bool { return probes() == "200 503 stopping" })
	w.writeFile("finish", "", 0o644)
	p.wantExit(exitOK)
}

func TestWorkWithAHealthPortOutlastsOutages(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t)
	w.broker.Kill()
	flags := []string{"--health", "127.0.0.1:0", "--timeout", "1s"}
	p, stopped := w.start("cat", flags...), w.start("cat", flags...)
	probes := w.probes(p)
	w.awaitLog(p, "waiting for the broker", 1)
	w.wantProbes(probes, "without a broker", "200 503 starting")
	w.awaitLog(stopped, "waiting for the broker", 1)
	stopped.cmd.Process.Signal(syscall.SIGTERM)
	stopped.wantExit(exitOK)

	w.broker = startBroker(t, w.broker.Dir, w.broker.Addr)
	w.await("readiness", func() bool { return probes() == "200 200 ready" })
	warnings := strings.Count(p.stderr(), "level=WARN")
	w.broker.Kill()
	w.awaitLog(p, "level=WARN", warnings+1)
	w.wantProbes(probes, "during an outage", "200 200 ready")
}

// A proxy may answer in HTTP until it has a route to the broker.
func TestWorkWithAHealthPortOutlastsAnswersInHTTP(t *testing.T) {
	t.Parallel()
	proxy := httptest.NewServer(http.NotFoundHandler())
	defer proxy.Close()
	w := newWorkTest(t)
	p := w.start("cat", "--health", "127.0.0.1:0", "--addr", proxy.Listener.Addr().String())
	w.awaitLog(p, "answers in HTTP", 2)
	p.cmd.Process.Signal(syscall.SIGTERM)
	p.wantExit(exitOK)
}

func TestWorkWithAHealthPortExitsForMistakes(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t)
	fails(t, exitUsage, "must be HOST:PORT", "work", "--topic", "t", "--group", "g", "--health", "7655", "true")
	w.start("cat", "--health", "127.0.0.1:0", "--ca", "missing.pem").wantExit(exitUsage)
	for says, flags := range map[string][]string{
		"address already in use": {"--health", w.broker.Addr},
		"TLS":                    {"--health", "127.0.0.1:0", "--tls"},
	} {
		p := w.start("cat", flags...)
		p.wantExit(exitError)
		if !strings.Contains(p.stderr(), says) {
			t.Errorf("%q: the error does not say %q", flags, says)
		}
	}
}

func TestWorkWaitsForTheNetworkUnlessItEndsWhenEmpty(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t)
	w.sendText("x")
	w.broker.Kill()
	const unknownName = "mq.onion" // resolvers refuse this domain without a query
	p := w.start("cat >body; echo >>body", "--timeout", "1s")
	unresolved := w.start("cat", "--addr", unknownName)
	w.start("cat", "--addr", unknownName, "--until-empty").wantExit(exitError)

	w.awaitLog(unresolved, "waiting for the broker", 2)
	unresolved.cmd.Process.Signal(syscall.SIGTERM)
	unresolved.wantExit(exitOK)

	w.awaitLog(p, "waiting for the broker", 1)
	w.broker = startBroker(t, w.broker.Dir, w.broker.Addr)
	w.awaitLines("body", 1)
	w.wantFile("body", "x\n")
}
