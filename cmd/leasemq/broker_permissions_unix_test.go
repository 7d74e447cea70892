//go:build unix

package main

import (
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// wantPrivate fails the test if the group or others have any access to dir or to something in it.
func wantPrivate(t *testing.T, dir string) {
	t.Helper()
	err := filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		if err == nil && info.Mode().Perm()&0o077 != 0 {
			t.Errorf("%s has mode %#o", path, info.Mode().Perm())
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}

func TestDataIsPrivateAndRestoreVerifies(t *testing.T) {
	t.Parallel()
	root := t.TempDir()
	data, saved, restored := filepath.Join(root, "data"), filepath.Join(root, "saved"), filepath.Join(root, "restored")
	b := startBroker(t, data, "127.0.0.1:0", "--segment-size", "1MiB")
	at(t, b, "a\nb\n", "send", "--topic", "jobs")
	at(t, b, "c\n", "send", "--topic", "jobs", "--delay", "24h")
	if err := b.Stop(patience); err != nil { // writes a snapshot
		t.Fatal(err)
	}
	wantPrivate(t, data)

	b = startBroker(t, data, "127.0.0.1:0")
	at(t, b, "", "backup", saved)
	wantPrivate(t, saved)
	if log := b.LastLines(); strings.Contains(log, "chmod") {
		t.Errorf("the broker warns of a private directory:\n%s", log)
	}
	for _, args := range [][]string{{"restore", saved, "--data", restored}, {"log", "verify", "--data", restored}} {
		if r := leasemq(t, nil, args...); r.code != exitOK {
			t.Errorf("%v: %+v", args, r)
		}
	}
	wantPrivate(t, restored)
}

func TestBrokerWarnsOfOpenDataDirectory(t *testing.T) {
	t.Parallel()
	for mode, want := range map[fs.FileMode]bool{0o755: true, 0o711: true, 0o750: false} {
		dir := t.TempDir()
		if err := os.Chmod(dir, mode); err != nil {
			t.Fatal(err)
		}
		log := startBroker(t, dir, "127.0.0.1:0", "--segment-size", "1MiB").LastLines()
		if strings.Contains(log, "chmod o-rwx "+dir) != want {
			t.Errorf("mode %#o: want a warning: %v\n%s", mode, want, log)
		}
	}
}
