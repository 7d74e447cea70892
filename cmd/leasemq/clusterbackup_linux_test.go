package main

import (
	"errors"
	"path/filepath"
	"strings"
	"testing"
)

// Nodes store the same records with different checksums, and a backup must accept those of the next leader.
func TestABackupAfterAChangeOfLeader(t *testing.T) {
	t.Parallel()
	nodes, dir := startCluster(t, devCertificates(t)), t.TempDir()
	setenv(t, addrEnv, nodes.addrs())
	succeeds(t, "", "send", "--topic", "t", "--key", "k", "first")
	succeeds(t, "", "backup", dir)
	old := nodes.leader(t, 0)
	if err := old.Stop(patience); err != nil {
		t.Fatal(err)
	}
	if r := succeeds(t, "", "log", "verify", "--data", old.dir); strings.Contains(r.stdout, "killed") {
		t.Errorf("after a graceful shutdown:\n%s", r.stdout)
	}
	if r := succeeds(t, "", "log", "dump", "--data", old.dir); !strings.Contains(r.stdout, "entry 1 of term") {
		t.Errorf("the dump does not describe entries:\n%s", r.stdout)
	}
	succeeds(t, "", "send", "--topic", "t", "--key", "k", "second")
	eventually(t, "the second backup", func() error {
		r := leasemq(t, nil, "backup", dir)
		if strings.Contains(r.stderr, "choose another directory") {
			t.Fatal(r.stderr)
		}
		if r.code != exitOK { // on a loaded machine the lead may move at any time
			return errors.New(r.stderr)
		}
		return nil
	})

	data := filepath.Join(t.TempDir(), "data")
	succeeds(t, "", "restore", dir, "--data", data)
	succeeds(t, "", "log", "verify", "--data", data)
	restored := startBroker(t, data, "")
	r := succeeds(t, "", "pop", "--topic", "t", "--group", "g", "--until-empty", "--addr", restored.Addr)
	if !strings.HasPrefix(r.stdout, "first\n") || !strings.HasSuffix(r.stdout, "second\n") {
		t.Errorf("the restored broker has %q", r.stdout)
	}
}
