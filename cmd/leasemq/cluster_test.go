package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/internal/testing/testdir"
)

func writeSecret(t *testing.T, secret string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(path, []byte(secret+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// The settings are only checked, so nothing listens on these addresses or connects to them.
func TestClusterSettingsAreChecked(t *testing.T) {
	t.Parallel()
	const three = "a=127.0.0.1:1,b=127.0.0.1:2,c=127.0.0.1:3"
	secret, short := writeSecret(t, "0123456789abcdef"), writeSecret(t, "hunter2")
	for _, x := range []struct{ node, members, secret, more, says string }{
		{"a", three, secret, "", ""},
		{"a", "a=192.0.2.1,b=192.0.2.2,c=192.0.2.3", secret, "", ""},
		{"a", "a=192.0.2.1,b=192.0.2.2,c=192.0.2.3", secret, "CLUSTER_TLS=never LISTEN_ANYWHERE=true", ""},
		{"a", three, secret, "CLUSTER_TLS=never", ""},
		{"a", "a=192.0.2.1,b=192.0.2.2,c=192.0.2.3", secret, "CLUSTER_TLS=never", ""},
		{"a", "a=192.0.2.1,b=192.0.2.2,c=192.0.2.3", secret, "CLUSTER_TLS=never LISTEN=0.0.0.0:7650", "--listen-anywhere"},
		{"a", "a=192.0.2.1,b=192.0.2.2,c=192.0.2.3", secret, "CLUSTER_LISTEN=0.0.0.0", ""},
		{"a", three, secret, "CLUSTER_LISTEN=0.0.0.0:7660", "would not be encrypted"},
		{"a", three, secret, "CLUSTER_LISTEN=127.0.0.1:0", "an address like"},
		{"a", three, secret, "CLUSTER_LISTEN=127.0.0.1:4 LISTEN=127.0.0.1:4", "--listen and --cluster-listen"},
		{"", "", "", "CLUSTER_LISTEN=127.0.0.1:4", "--cluster-listen needs --cluster"},
		{"a", three, secret, "CLUSTER_EXTRA_SECRET_FILE=" + writeSecret(t, ""), ""},
		{"a", three, secret, "CLUSTER_EXTRA_SECRET_FILE=" + short, "fewer than 16 characters"},
		{"a", "", "", "", "--node needs --cluster"},
		{"", "", secret, "", "needs --cluster and --node"},
		{"", three, secret, "", "needs --node"},
		{"d", three, secret, "", "does not list this name"},
		{"a", three, "", "", "needs --cluster-secret-file"},
		{"a", three, short, "", "fewer than 16 characters"},
		{"a", three, secret + ".missing", "", "no such file"},
		{"a", three, secret, "FSYNC=interval", "needs --fsync always"},
		{"a", three, secret, "LISTEN=127.0.0.1:1", "a port of its own"},
		{"a", three + ",d=127.0.0.1:4", secret, "", ""},
		{"a", "a=127.0.0.1:1,b=127.0.0.1:2", secret, "", "keep the removed node in the list"},
		{"a", three + ",a=127.0.0.1:4", secret, "", "listed twice"},
		{"a", three + ",d=127.0.0.1:3", secret, "", "both have the address"},
		{"a", three + ",127.0.0.1:4", secret, "", "is not like"},
		{"a", three + ",d=0.0.0.0:4", secret, "", "needs the host and the port"},
		{"a", three + ",d=127.0.0.1:0", secret, "", "needs the host and the port"},
	} {
		t.Run(x.says, func(t *testing.T) {
			pairs := []string{"NODE=" + x.node, "CLUSTER=" + x.members, "CLUSTER_SECRET_FILE=" + x.secret}
			for _, pair := range append(pairs, strings.Fields(x.more)...) {
				if name, value, _ := strings.Cut(pair, "="); value != "" {
					setenv(t, "LEASEMQ_"+name, value)
				}
			}
			r := leasemq(t, nil, "config", "check", writeConfig(t, "data: "+t.TempDir()+"\n"))
			if said := r.stdout + r.stderr; (r.code == exitOK) != (x.says == "") || !strings.Contains(said, x.says) ||
				strings.Contains(said, "hunter2") {
				t.Errorf("%+v: exit code %d, %s", x, r.code, said)
			}
		})
	}
}

func TestClusterCommandsRefuseBadInput(t *testing.T) {
	t.Parallel()
	b := startBroker(t, testdir.New(t), "")
	setenv(t, addrEnv, b.Addr)
	fails(t, exitError, "is a single broker", "cluster", "transfer")
	fails(t, exitError, "is a single broker", "cluster", "remove", "a")
	fails(t, exitUsage, "not the name of a node", "cluster", "transfer", "a:7650")
	fails(t, exitUsage, "not the name of a node", "cluster", "remove", "")
	fails(t, exitUsage, "takes 1 arg", "cluster", "remove")
	fails(t, exitError, "not the data directory of a cluster node", "cluster", "status", "--data", t.TempDir())
}
