package main

import (
	"bytes"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/internal/admin/madefile"
)

// A port without TLS is for this machine, unless it is said that others are meant. Nothing is made before that is
// clear.
func TestListenForOthers(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "new")
	for _, addr := range []string{"0.0.0.0:0", ":0", "[::]:0", "192.0.2.7:0"} {
		r := leasemq(t, nil, "broker", "--data", dir, "--listen", addr)
		if r.code != exitUsage || !strings.Contains(r.stderr, "--tls-listen") || !strings.Contains(r.stderr, "--listen-anywhere") {
			t.Errorf("--listen %s: code %d, %s", addr, r.code, r.stderr)
		}
	}
	if _, err := os.Stat(dir); !os.IsNotExist(err) {
		t.Errorf("the data directory was made: %v", err)
	}
}

// A data directory from before that rule goes on, with a warning, also when it has been started since.
func TestListenForOthersWithAnOldDirectory(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	b := startBroker(t, dir, "")
	if err := b.Stop(patience); err != nil {
		t.Fatal(err)
	}
	if madefile.IsLegacy(dir) {
		t.Error("a new directory passes for an old one")
	}
	if err := os.Remove(filepath.Join(dir, madefile.Name)); err != nil {
		t.Fatal(err)
	}
	if err := startBroker(t, dir, "").Stop(patience); err != nil {
		t.Fatal(err)
	}
	if !madefile.IsLegacy(dir) {
		t.Error("an old directory passes for a new one after a start")
	}
	// The settings are only checked, so nothing listens on these addresses.
	config := "data: " + dir + "\nlisten: 0.0.0.0:7650\n"
	if r := leasemq(t, nil, "config", "check", writeConfig(t, config)); r.code != exitOK {
		t.Errorf("a single broker: %+v", r)
	}
	config += "node: a\ncluster: [a=127.0.0.1:1, b=127.0.0.1:2, c=127.0.0.1:3]\ncluster-secret-file: " +
		writeSecret(t, "0123456789abcdef")
	if r := leasemq(t, nil, "config", "check", writeConfig(t, config)); r.code == exitOK ||
		!strings.Contains(r.stdout+r.stderr, "--listen-anywhere") {
		t.Errorf("a node of a cluster: %+v", r)
	}
	var lines bytes.Buffer
	f := brokerFlags{listen: "0.0.0.0:7650"}
	if err := f.checkReach(t.Context(), true, slog.New(slog.NewTextHandler(&lines, nil))); err != nil || !strings.Contains(lines.String(), "--listen-anywhere") {
		t.Errorf("%v, %s", err, lines.String())
	}
}
