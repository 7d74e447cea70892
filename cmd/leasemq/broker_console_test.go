package main

import (
	"net/http"
	"regexp"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/internal/testing/testdir"
)

func TestTheConsoleHasItsOwnPortBesideAnOpenHTTPPort(t *testing.T) {
	t.Parallel()
	b := startBroker(t, testdir.New(t), "", "--http", "127.0.0.1:0", "--http-anywhere", "--console", "127.0.0.1:0")
	console := regexp.MustCompile(`console at (http://127\.0\.0\.1:\d+)`).FindStringSubmatch(b.LastLines())[1]
	open := metricsAt.FindStringSubmatch(b.LastLines())[1]
	for url, want := range map[string]int{
		console + "/api/groups": http.StatusOK,
		console + "/metrics":    http.StatusNotFound,
		open + "/api/groups":    http.StatusNotFound, // although this caller is on the loopback, as a sidecar is
	} {
		if code, _ := getHTTP(t, url); code != want {
			t.Errorf("%s: status %d, want %d", url, code, want)
		}
	}

	request, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, console+"/api/groups", nil)
	request.Host = "rebound.example"
	answer, err := http.DefaultClient.Do(request)
	if err != nil {
		t.Fatal(err)
	}
	defer answer.Body.Close()
	if answer.StatusCode != http.StatusForbidden {
		t.Errorf("a foreign host name: status %d", answer.StatusCode)
	}
}

func TestAConsoleForOtherMachinesNeedsConsent(t *testing.T) {
	t.Parallel()
	setenv(t, "LEASEMQ_CONSOLE", "0.0.0.0:7656")
	if r := leasemq(t, nil, "config", "check"); r.code != exitUsage || !strings.Contains(r.stderr, "--listen-anywhere") {
		t.Errorf("without consent: %+v", r)
	}
	setenv(t, "LEASEMQ_LISTEN_ANYWHERE", "true")
	if r := leasemq(t, nil, "config", "check"); r.code != exitOK {
		t.Errorf("with consent: %+v", r)
	}
}
