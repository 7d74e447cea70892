package main

import (
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

func TestJudge(t *testing.T) {
	moved := func(gap time.Duration, losses int) result {
		return result{Moves: 1, MedianGap: gap, MaxGap: gap, Losses: losses}
	}
	var (
		crashAtOnce       = moved(30*time.Millisecond, 1)
		crashAfterGrace   = moved(720*time.Millisecond, 1)
		crashAfterTimeout = moved(27*time.Second, 1)
		cleanMove         = moved(30*time.Millisecond, 0)
		overlap           = result{Moves: 1, Losses: 1, Overlaps: 1}
		repeats           = result{Moves: 7, Repeats: 7}
		deadAfter         = func(n int) result { return result{Moves: n - 1, Attempts: n, Losses: 5, Dead: 1} }

		plain  = judge{release: "abcdef"}
		mixed  = judge{release: "abcdef", isMixed: true}
		named  = judge{release: "abcdef", differences: []difference{{"abc", regexp.MustCompile("^slow-death/"), "named"}}}
		others = judge{release: "012345", differences: named.differences}
	)
	const chance = "by chance? "
	for name, tc := range map[string]struct {
		judge            judge
		cell             cell
		result, previous result
		want             []string
		wantExcuse       string
	}{
		"a slower time of the same class passes": {
			cell: cell{kill, goWork, direct}, result: moved(400*time.Millisecond, 1), previous: crashAtOnce,
		},
		"a cluster has a longer close grace": {
			cell: cell{kill, goWork, follower}, result: crashAfterGrace, previous: crashAtOnce,
		},
		"load may explain a close grace": {
			cell: cell{kill, goWork, direct}, result: crashAfterGrace, previous: crashAfterGrace,
			want: []string{chance + "close grace instead of at once"},
		},
		"load does not explain a session timeout behind DNAT": {
			cell: cell{pause, goWork, dnat}, result: crashAfterTimeout, previous: crashAfterTimeout,
			want: []string{"session timeout instead of close grace"},
		},
		"a crash must count": {
			cell: cell{kill, goWork, direct}, result: cleanMove, previous: crashAtOnce,
			want: []string{"0 losses instead of 1"},
		},
		"a deploy must not count": {
			cell: cell{deploy, goClose, direct}, result: result{Moves: 9, Losses: 9, Dead: 2}, previous: result{Moves: 9, Losses: 3},
			want: []string{"9 losses instead of 0", "2 dead jobs instead of 0"},
		},
		"a deploy with mixed versions may bury jobs only if the previous release counts losses": {
			judge: mixed, cell: cell{deploy, goWork, direct}, result: result{Moves: 9, Losses: 9, Dead: 2}, previous: cleanMove,
			want: []string{chance + "2 dead jobs, but none in the previous release", chance + "9 losses, but none in the previous release"},
		},
		"an overlap fails even if the previous release had it": {
			cell: cell{slowDeath, command, direct}, result: overlap, previous: overlap,
			want: []string{"attempts overlapped"},
		},
		"load may explain an overlap after the guard has given up": {
			cell: cell{slowDeath, command, direct}, result: result{Moves: 1, Losses: 1, Overlaps: 1, Death: 6 * time.Second},
			previous: overlap, want: []string{chance + "attempts overlapped"},
		},
		"a few slow moves of a deploy pass": {
			cell: cell{deploy, command, direct}, result: result{Moves: 30, MaxGap: time.Second}, previous: cleanMove,
		},
		"one session timeout in a deploy fails": {
			cell: cell{deploy, goClose, direct}, result: result{Moves: 30, MaxGap: 27 * time.Second}, previous: crashAtOnce,
			want: []string{"session timeout instead of at once"},
		},
		"finished jobs must not run again": {
			cell: cell{slowStop, goWork, direct}, result: repeats, previous: repeats,
			want: []string{"at once instead of not moved", "7 finished jobs ran again"},
		},
		"a stranded job fails": {
			cell: cell{outage, goWork, direct}, result: result{Stranded: 1}, previous: result{Stranded: 1},
			want: []string{"stranded instead of not moved"},
		},
		"a poison job must take as many attempts as before": {
			cell: cell{poison, goWork, direct}, result: deadAfter(5), previous: deadAfter(4),
			want: []string{chance + "5 attempts, but 4 in the previous release"},
		},
		"a regression within the promise fails": {
			judge: others, cell: cell{slowDeath, goWork, dnat}, result: crashAfterGrace, previous: crashAtOnce,
			want: []string{chance + "close grace, but at once in the previous release"},
		},
		"a named difference excuses a regression": {
			judge: named, cell: cell{slowDeath, goWork, dnat}, result: crashAfterGrace, previous: crashAtOnce, wantExcuse: "named",
		},
		"a named difference excuses no broken promise": {
			judge: named, cell: cell{slowDeath, goWork, dnat}, result: crashAfterTimeout, previous: crashAtOnce,
			want: []string{"session timeout instead of close grace"}, wantExcuse: "named",
		},
		"mixed versions need only equal the previous release": {
			judge: mixed, cell: cell{slowDeath, command, direct}, result: overlap, previous: overlap,
		},
		"mixed versions must not be worse": {
			judge: mixed, cell: cell{slowDeath, command, direct}, result: overlap, previous: crashAtOnce,
			want: []string{chance + "an overlap, but none in the previous release"},
		},
		"an incomplete trial fails": {
			judge: plain, cell: cell{outage, goWork, direct}, previous: result{Error: "no listener"},
			want: []string{"in the previous release: no listener"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			found, excuse := tc.judge.check(tc.cell, tc.result, tc.previous)
			var got []string
			for _, f := range found {
				if f.mayBeChance {
					f.text = chance + f.text
				}
				got = append(got, f.text)
			}
			if !slices.Equal(got, tc.want) || excuse != tc.wantExcuse {
				t.Errorf("got %q and the excuse %q, want %q and %q", got, excuse, tc.want, tc.wantExcuse)
			}
		})
	}
}

func TestEachNamedDifferenceMatchesACell(t *testing.T) {
	for _, d := range namedDifferences {
		if !slices.ContainsFunc(allCells(), func(c cell) bool { return d.cells.MatchString(c.String()) }) {
			t.Errorf("%v matches no cell", d.cells)
		}
	}
}

func TestTableHasARowForEachEventAndWorker(t *testing.T) {
	cells := []cell{{kill, goWork, direct}, {kill, goWork, follower}, {kill, python, dnat}, {poison, goWork, direct}}
	var got strings.Builder
	writeTable(&got, cells, map[cell]result{
		cells[0]: {Moves: 1, MaxGap: 20 * time.Millisecond, Losses: 1},
		cells[1]: {Moves: 2, Overlaps: 1, Repeats: 2},
		cells[2]: {},
		cells[3]: {Moves: 3, Attempts: 4, Losses: 5, Dead: 1},
	})
	want := "| event | worker | direct | TLS | DNAT | DNAT, stated | HAProxy | HAProxy, stated | follower |\n" +
		"|---|---|---|---|---|---|---|---|---|\n" +
		"| Kill | `Work` | 0.02 s, 1 loss | – | – | – | – | – | 0.00 s, 1 overlap, 2 ran again |\n" +
		"|  | Python | – | – | not moved | – | – | – | – |\n" +
		"| Job kills its worker | `Work` | 4 attempts, 5 losses, 1 dead | – | – | – | – | – | – |\n"
	if got.String() != want {
		t.Errorf("got\n%swant\n%s", &got, want)
	}
}
