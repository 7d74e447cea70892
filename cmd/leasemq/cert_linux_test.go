package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// If a power loss took the group's access to the key away, the broker could not start afterwards.
func TestCertFlushesTheKeyAfterSharingIt(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	trace := filepath.Join(dir, "trace")
	strace := []string{"-f", "-y", "-o", trace, "-e", "trace=/^f(sync|chown|chmod)"}
	if os.Geteuid() != 0 || exec.Command("strace", append(strace, "true")...).Run() != nil {
		t.Skip("this test needs root and strace")
	}
	if err := os.Chown(dir, 0, 1); err != nil {
		t.Fatal(err)
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command("strace", append(strace, self, "cert", "dev", dir)...).CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	calls, err := os.ReadFile(trace)
	if err != nil {
		t.Fatal(err)
	}
	shared, flushed := false, false
	for call := range strings.Lines(string(calls)) {
		if strings.Contains(call, "broker.key") {
			flushed = strings.Contains(call, "fsync(")
			shared = shared || !flushed
		}
	}
	if !shared || !flushed {
		t.Errorf("the key must be shared and then flushed, but the calls were:\n%s", calls)
	}
}
