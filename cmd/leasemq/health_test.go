package main

import (
	"strings"
	"testing"

	"github.com/leasemq/leasemq/internal/testing/testdir"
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
