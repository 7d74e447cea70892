package main

import (
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/leasemq/leasemq/bench"
)

// capMemory lets a process allocate at most moreBytes beyond what it has now.
func capMemory(t *testing.T, pid int, moreBytes uint64) {
	t.Helper()
	_, rest, _ := strings.Cut(read(t, fmt.Sprintf("/proc/%d/status", pid)), "VmData:")
	var kib uint64
	if _, err := fmt.Sscan(rest, &kib); err != nil {
		t.Fatal(err)
	}
	limit := kib<<10 + moreBytes
	if err := unix.Prlimit(pid, unix.RLIMIT_DATA, &unix.Rlimit{Cur: limit, Max: limit}, nil); err != nil {
		t.Fatal(err)
	}
}

func TestReloadOfAHugeConfigurationStaysWithinAMemoryCap(t *testing.T) {
	t.Parallel()
	file := writeConfig(t, "")
	c, log, _, addr := loggingBroker(t, "--config", file)
	late := time.AfterFunc(patience, func() { c.Process.Kill() }) // which ends the log
	defer late.Stop()
	capMemory(t, c.Process.Pid, 256<<20)
	for _, text := range []string{
		"limit: " + strings.Repeat("[", 30_000) + strings.Repeat("]", 30_000),
		"limit: " + strings.Repeat("[", 1_000_000),
		strings.Repeat("a:\n-\n", 20_000),
		strings.Repeat("k", 500_000) + ": [" + strings.Repeat("a,", 4000) + "a]",
	} {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := c.Process.Signal(syscall.SIGHUP); err != nil {
			t.Fatal(err)
		}
		awaitLine(t, log, "the configuration is not changed", "mistakes=1")
	}
	at(t, &bench.Child{Addr: addr}, "x", "send", "--topic", "t")
}
