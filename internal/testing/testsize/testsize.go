// Package testsize decides how much work slow tests do: little with -short and under the race detector, a sample by
// default, and everything with LEASEMQ_LONG_TESTS=1 in the environment. It also gives random tests their seed.
package testsize

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"runtime/debug"
	"strconv"
	"testing"
)

// Long reports whether slow tests should run in full.
func Long() bool { return os.Getenv("LEASEMQ_LONG_TESTS") == "1" && !Short() }

// Short reports whether slow tests should do as little as possible.
func Short() bool { return testing.Short() || RaceDetector }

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

// NeedLong skips a test that takes many seconds of real time, unless Long is true.
func NeedLong(t testing.TB, why string) {
	t.Helper()
	if !Long() {
		t.Skipf("%s: only with LEASEMQ_LONG_TESTS=1", why)
	}
}

// NeedTime skips a slow test if Short is true. It is for tests whose work other tests also cover.
func NeedTime(t testing.TB) {
	t.Helper()
	if Short() {
		t.Skip("it takes long, and others do the same work")
	}
}

// NeedPrograms skips a test unless all of the programs are in PATH.
func NeedPrograms(t testing.TB, names ...string) {
	t.Helper()
	for _, name := range names {
		if _, err := exec.LookPath(name); err != nil {
			t.Skipf("this test needs the program %s: %v", name, err)
		}
	}
}

// CollectLessOften trades memory for the CPU time of the garbage collector. It is for TestMain in packages whose tests
// create many short-lived brokers or logs. It has no effect on benchmarks, or if GOGC is set.
func CollectLessOften() {
	flag.Parse()
	if os.Getenv("GOGC") == "" && flag.Lookup("test.bench").Value.String() == "" {
		debug.SetGCPercent(400)
	}
}

// Seed returns the seed for a random test, which the test must print. The seed is fixed, so that every run meets the
// same cases. LEASEMQ_TEST_SEED overrides it with a number, or with "random" for a new seed at each call. Seed panics if
// the variable has any other value.
func Seed() uint64 {
	text := os.Getenv("LEASEMQ_TEST_SEED")
	switch text {
	case "":
		return 1
	case "random":
		return rand.Uint64()
	}
	seed, err := strconv.ParseUint(text, 0, 64)
	if err != nil {
		panic(fmt.Sprintf(`LEASEMQ_TEST_SEED must be a number or "random", not %q`, text))
	}
	return seed
}

// Rand returns a generator that starts from Seed, and logs the seed. The generator is not safe for concurrent use.
func Rand(t testing.TB) *rand.Rand {
	t.Helper()
	seed := Seed()
	t.Logf("seed %d", seed)
	return rand.New(rand.NewPCG(seed, 0))
}
