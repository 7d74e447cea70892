// Package testsize says how much the slow tests do: little with -short and under the race detector, a sample by
// default, and everything with LEASEMQ_LONG_TESTS=1 in the environment.
package testsize

import (
	"math/rand/v2"
	"os"
	"strconv"
	"testing"
)

// Long reports whether slow tests are to do everything.
func Long() bool { return os.Getenv("LEASEMQ_LONG_TESTS") == "1" && !Short() }

// Short reports whether they are to do little.
func Short() bool { return testing.Short() || raceDetector }

// Choose returns one of three sizes.
func Choose(short, sample, long int) int {
	switch {
	case Short():
		return short
	case Long():
		return long
	}
	return sample
}

// NeedLong skips a test that takes many seconds by the clock, unless everything is to be done.
func NeedLong(t testing.TB, why string) {
	t.Helper()
	if !Long() {
		t.Skipf("%s: only with LEASEMQ_LONG_TESTS=1", why)
	}
}

// NeedTime skips a test that takes many seconds with -short or under the race detector, where others do the same work.
func NeedTime(t testing.TB) {
	t.Helper()
	if Short() {
		t.Skip("it takes long, and others do the same work")
	}
}

// Seed returns the seed for a random test: the number in LEASEMQ_TEST_SEED, or a random one. The test must print it.
func Seed() uint64 {
	if seed, err := strconv.ParseUint(os.Getenv("LEASEMQ_TEST_SEED"), 0, 64); err == nil {
		return seed
	}
	return rand.Uint64()
}
