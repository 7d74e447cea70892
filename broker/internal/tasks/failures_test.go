package tasks

import (
	"strings"
	"testing"
)

func TestAnOutageIsDatedByItsOwnFirstFailure(t *testing.T) {
	// Each character takes ten seconds. A letter is a kind of error, + is a success, and | marks the expected time.
	for name, history := range map[string]string{
		"a stray error":                   "a+|bbb",
		"a stray error of an idle task":   "a            |bb",
		"a stray error of the same kind":  "b++++++++++++|bbb",
		"a job that keeps failing":        "a+a++a+++a+|bbabb",
		"an outage with some successes":   "|b+b++b      +      b",
		"an outage whose error changes":   "+|aaaaaaaaabbbb",
		"a different error each time":     "|a       bcdefghijkl       m",
		"a rare task that never succeeds": "|a" + strings.Repeat(" ", 100) + "a",
		"a second outage":                 "aaa+" + strings.Repeat(" ", 60) + "|a",
	} {
		f, now, wantMs := failures{newest: moment{atMs: -1}}, moment{}, int64(0)
		for _, c := range history {
			switch now.atMs += 10_000; c {
			case ' ':
			case '|':
				wantMs = now.atMs + 10_000
			case '+':
				now.numDone++
			default:
				f.add(uint64(c), now)
			}
		}
		if f.sinceMs != wantMs || len(f.series) > maxSeries {
			t.Errorf("%s: failing since %d ms with %d series, want %d ms", name, f.sinceMs, len(f.series), wantMs)
		}
	}
}
