package cpusteal

import (
	"runtime"
	"testing"
	"time"
)

func TestPercentIsTheStolenShareOfTheInterval(t *testing.T) {
	const first = "cpu  100 0 100 700 0 0 0 100 0 0\ncpu0 1 2 3 4 5 6 7 8 9 10\n"
	for _, c := range []struct {
		name, before, after string
		percent             float64
		known               bool
	}{
		{"guest time counts once", first, "cpu  160 10 120 730 10 10 10 150 40 5\n", 25, true},
		{"nothing is stolen", first, "cpu  200 0 100 700 0 0 0 100 0 0\n", 0, true},
		{"no tick has passed", first, first, 0, false},
		{"the counter was reset", first, "cpu  900 0 100 700 0 0 0 1 0 0\n", 0, false},
		{"the column is missing", "cpu  1 2 3 4\n", "cpu  5 6 7 8\n", 0, false},
		{"the first read failed", "", first, 0, false},
	} {
		if percent, known := parse(c.after).PercentSince(parse(c.before)); percent != c.percent || known != c.known {
			t.Errorf("%s: got %v, %v; want %v, %v", c.name, percent, known, c.percent, c.known)
		}
	}
}

func TestOnlyLinuxHasCounters(t *testing.T) {
	if now := Now(); (now != Sample{}) != (runtime.GOOS == "linux") {
		t.Errorf("got %+v on %s", now, runtime.GOOS)
	}
}

func TestOthersPercentOmitsOwnTimeAndInterrupts(t *testing.T) {
	before, after := parse("cpu  100 0 100 700 0 0 0 0\n"), parse("cpu  200 0 150 730 0 10 10 0\n")
	if percent, ok := after.OthersPercentSince(before, time.Second); percent != 25 || !ok {
		t.Errorf("got %v, %v; want 25", percent, ok)
	}
}
