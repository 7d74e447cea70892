package slow

import (
	"encoding/binary"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// open skips the test where the system lacks what the setting needs.
func open(t *testing.T, s Setting, dir string) *Machine {
	m, err := Open(s, dir)
	if errors.Is(err, os.ErrPermission) || errors.Is(err, os.ErrNotExist) {
		t.Skip(err)
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Log(m.Measured)
	return m
}

func run(t *testing.T, m *Machine, script string) string {
	var output strings.Builder
	c := exec.Command("sh", "-ec", script)
	c.Stdout, c.Stderr = &output, &output
	if err := errors.Join(m.Start(c), c.Wait()); err != nil {
		t.Fatalf("%v: %s", err, &output)
	}
	return strings.TrimSpace(output.String())
}

func TestProgramsMeetTheDelaysAndTheCallerDoesNot(t *testing.T) {
	s, dir := Setting{FlushDelay: 2 * time.Millisecond, NetworkDelay: time.Millisecond}, t.TempDir()
	m := open(t, s, dir)
	defer func() {
		if err := m.Close(); err != nil {
			t.Error(err)
		}
	}()
	if m.Measured.Flush < s.FlushDelay || m.Measured.RoundTrip < s.NetworkDelay {
		t.Errorf("the times are below the delays: %v", m.Measured)
	}
	if route := run(t, m, "ip route get 127.0.0.1"); !strings.Contains(route, "dev slow0") {
		t.Errorf("a program's packets are not delayed: %s", route)
	}
	if devices, err := os.ReadFile("/proc/self/net/dev"); err != nil || strings.Contains(string(devices), "slow0") {
		t.Errorf("the caller has left its network namespace: %v", err)
	}
	run(t, m, "sync "+dir+"; sync "+dir)
	if err := exec.Command("sync", dir).Run(); err != nil {
		t.Fatal(err)
	}
	count, err := os.ReadFile(m.FlushCount)
	if err != nil {
		t.Fatal(err)
	}
	if got := binary.LittleEndian.Uint64(count) - numSamples; got != 2 {
		t.Errorf("%d flushes were held, want the program's two", got)
	}
}

func TestTheDiskIsLimitedUntilClose(t *testing.T) {
	m := open(t, Setting{DiskMBps: 10}, t.TempDir())
	group := filepath.Join(blkioRoot, run(t, m, "sed -n 's/.*:blkio://p' /proc/self/cgroup"))
	if err := m.Close(); err != nil {
		t.Error(err)
	}
	if m.Measured.DiskMBps > 12 {
		t.Errorf("the limit of 10 MB/s is exceeded: %v", m.Measured)
	}
	if _, err := os.Stat(group); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the program's cgroup %s remains: %v", group, err)
	}
}

func TestValuesOutOfRangeAreRefused(t *testing.T) {
	for _, s := range []Setting{{FlushDelay: -1}, {NetworkDelay: time.Second}, {DiskMBps: -1}} {
		if _, err := Open(s, t.TempDir()); err == nil || !strings.Contains(err.Error(), "must") {
			t.Errorf("%+v: got %v", s, err)
		}
	}
}
