package node

import (
	"log/slog"
	"math"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/leasemq/leasemq/broker/internal/stats"
)

func TestRetryingJobsShareTheMemory(t *testing.T) {
	const budget = 1000
	for _, c := range []struct {
		name              string
		own, others, rest int64 // retrying jobs of this and of other subscriptions, and the rest of the state
		held              bool
	}{
		{"alone, below four fifths", 790, 0, 0, false},
		{"alone, at four fifths", 800, 0, 0, true},
		{"beside one that is held", 150, 800, 0, false},
		{"at four fifths of what that one has left", 160, 800, 0, true},
		{"a few failures beside one that is held, without free memory", 60, 800, 300, false},
		{"other state takes half", 400, 0, 500, true},
		{"other state exceeds the budget", 190, 0, 2000, false},
		{"at four fifths of the quarter that always remains", 200, 0, 2000, true},
	} {
		if held := exceedsShare(c.own, c.own+c.others, c.own+c.others+c.rest, budget); held != c.held {
			t.Errorf("%s: held is %t", c.name, held)
		}
	}
}

func TestStateBudgetLeavesRoomForBuffersAndSnapshots(t *testing.T) {
	for memoryMiB, wantMiB := range map[int64]int64{0: 0, 64: 8, 128: 16, 2048: 976} {
		if got := stateBudgetBytes(memoryMiB << 20); got != wantMiB<<20 {
			t.Errorf("%d MiB of memory give a budget of %d bytes, want %d MiB", memoryMiB, got, wantMiB)
		}
	}
}

func TestMemoryHighSizesBuffersButNotTheBudgetThatWithholdsJobs(t *testing.T) {
	const highBytes = 1 << 20
	unlimited, limited := fstest.MapFS{}, fstest.MapFS{
		"proc/self/cgroup":          {Data: []byte("0::/\n")},
		"sys/fs/cgroup/memory.high": {Data: []byte("1048576\n")},
	}
	if stats.ReadMemory(unlimited).MaxBytes == 0 {
		t.Skip("the size of the memory is unknown on this system")
	}
	if got := stats.ReadMemory(limited).UsableBytes; got != highBytes {
		t.Errorf("the cache and the buffers are sized for %d bytes, want %d", got, highBytes)
	}
	if got, want := processMemoryBytes(limited), processMemoryBytes(unlimited); got != want {
		t.Errorf("the budget is sized for %d bytes, want %d", got, want)
	}
	if got, want := defaultUnreadBytes(limited), defaultUnreadBytes(unlimited); got != want {
		t.Errorf("connections are closed at %d unread bytes, want %d", got, want)
	}
}

func TestMemoryBelowTheMinimumGetsAWarning(t *testing.T) {
	const unknown = 0
	for memoryBytes, want := range map[uint64]bool{unknown: false, 128 << 20: true, 256 << 20: false} {
		var log strings.Builder
		warnOfLittleMemory(slog.New(slog.NewTextHandler(&log, nil)), memoryBytes)
		if got := strings.Contains(log.String(), "minimum_mib=256"); got != want {
			t.Errorf("with %d bytes, the log is %q", memoryBytes, log.String())
		}
	}
}

func TestReadCacheFollowsTheSmallestMemoryLimit(t *testing.T) {
	const unknown, unlimited = 0, math.MaxInt64
	for _, c := range []struct {
		memory, goLimit int64
		want            int
	}{
		{256 << 20, unlimited, 16 << 20},
		{24 << 30, 512 << 20, 32 << 20},
		{24 << 30, unlimited, 64 << 20},
		{unknown, 512 << 20, 32 << 20},
		{unknown, unlimited, 64 << 20},
	} {
		if got := readCacheBytes(c.memory, c.goLimit); got != c.want {
			t.Errorf("%+v: got %d", c, got)
		}
	}
}
