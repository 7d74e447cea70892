package main

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/internal/web/webport"
)

func TestHealth(t *testing.T) {
	t.Parallel()
	if r := leasemq(t, nil, "health"); r.code != exitUsage || !strings.Contains(r.stderr, "needs the setting 'http'") {
		t.Errorf("without a port: exit code %d, %s", r.code, r.stderr)
	}
	b := startBroker(t, testdir.New(t), "", "--http", "127.0.0.1:0")
	found := metricsAt.FindStringSubmatch(b.LastLines())
	if found == nil {
		t.Fatalf("the log does not say where the metrics are:\n%s", b.LastLines())
	}
	setenv(t, "LEASEMQ_HTTP", strings.TrimPrefix(found[1], "http://"))
	for _, args := range [][]string{{"health"}, {"health", "--ready"}} {
		if r := leasemq(t, nil, args...); r.code != exitOK || r.stdout != "ready\n" {
			t.Errorf("%v: exit code %d, %s%s", args, r.code, r.stdout, r.stderr)
		}
	}
	if err := b.Kill(); err != nil {
		t.Fatal(err)
	}
	if r := leasemq(t, nil, "health"); r.code != exitError || r.stdout != "" {
		t.Errorf("without a broker: exit code %d, %s%s", r.code, r.stdout, r.stderr)
	}
}

// Only a local caller learns why the broker is in its state.
func TestHealthIsALocalCallerOfAPortOnAllAddresses(t *testing.T) {
	t.Parallel()
	server := httptest.NewServer(webport.Proxies(nil).Resolve(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, "remote: ", webport.IsRemote(r))
	})))
	defer server.Close()
	for _, host := range []string{"0.0.0.0", ""} {
		addr := strings.Replace(server.Listener.Addr().String(), "127.0.0.1", host, 1)
		if r := leasemq(t, nil, "health", "--http", addr); r.stdout != "remote: false\n" {
			t.Errorf("--http %s: %s%s", addr, r.stdout, r.stderr)
		}
	}
}

func TestTheHealthCheckOfAContainerFindsThePortOfItsProgram(t *testing.T) {
	t.Parallel()
	const unknown, ofTheImage = "unknown", "127.0.0.1:7652"
	for command, want := range map[string]string{
		"leasemq broker":                                              ofTheImage,
		"leasemq broker --data work":                                  ofTheImage,
		"leasemq broker --listen-anywhere --http :9000":               "127.0.0.1:9000",
		"leasemq -o json broker --http-tls":                           ofTheImage + " with TLS",
		"leasemq broker --config " + writeConfig(t, "http-tls: true"): ofTheImage + " with TLS",
		"leasemq broker --http=":                                      "",
		"leasemq standby":                                             ofTheImage,
		"leasemq standby --addr main:7651 --tls --http=:9000":         "127.0.0.1:9000",
		"/sbin/init":                     unknown,
		"leasemq-gateway --addr mq:7650": "",
		"leasemq-gateway --listen-anywhere --http 0.0.0.0:8082":      "0.0.0.0:8082",
		"/sbin/docker-init -- /usr/bin/leasemq-gateway --http=:8082": "127.0.0.1:8082",
		"leasemq outbox relay --health :7655":                        "127.0.0.1:7655",
		"leasemq work --topic t -- ./job --health :1":                "",
	} {
		a := &app{env: []string{"LEASEMQ_DATA=/var/lib/leasemq", "LEASEMQ_HTTP=" + ofTheImage}}
		got, isTLS, isKnown := a.healthPortOf(strings.Fields(command))
		if !isKnown {
			got = unknown
		} else if isTLS {
			got += " with TLS"
		}
		if got != want {
			t.Errorf("%s: got %q, want %q", command, got, want)
		}
	}
}
