// Package testdir gives data directories to tests that do not depend on a real disk. Such tests would spend most of
// their time creating, flushing and deleting small files.
package testdir

import (
	"os"
	"sync"
	"testing"

	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/mmaplog"
)

const (
	memoryDir = "/dev/shm"
	// minFreeBytes rules out the small memoryDir of a container, on which a broker would refuse sends.
	minFreeBytes = 2 << 30
)

var (
	mu      sync.Mutex
	created = map[testing.TB][]string{} // the directories in memoryDir of each running test
)

// New is like t.TempDir, but places the directory in memory if the machine has a file system with room for it there.
// Benchmarks and long runs always get t.TempDir.
//
// Linux refuses non-blocking reads of files in memory, so a broker passes all reads of its segments to workers.
func New(t testing.TB) string {
	t.Helper()
	if _, isBenchmark := t.(*testing.B); isBenchmark || testsize.Long() {
		return t.TempDir()
	}
	if free, total, err := mmaplog.OS.Space(memoryDir); err != nil || free < max(minFreeBytes, total/2) {
		return t.TempDir()
	}
	dir, err := os.MkdirTemp(memoryDir, "leasemq-test-")
	if err != nil {
		return t.TempDir()
	}
	mu.Lock()
	defer mu.Unlock()
	// As with t.TempDir, the first call's cleanup removes all directories. A server that moves to a later one is thus
	// stopped before its files disappear.
	if created[t] == nil {
		t.Cleanup(func() { removeAll(t) })
	}
	created[t] = append(created[t], dir)
	return dir
}

func removeAll(t testing.TB) {
	mu.Lock()
	dirs := created[t]
	delete(created, t)
	mu.Unlock()
	for _, dir := range dirs {
		if err := os.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	}
}
