package bench

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/internal/bench/rig"
)

// scripted is a workload, and its command line, whose runs reach given rates. It fails when it has no rate left. Each run
// takes one second for each byte of its size.
type scripted struct {
	FlagSet
	flags    Flags
	rates    []int
	sizes    []int // of the runs so far
	progress strings.Builder
}

var errNoRate = errors.New("no rate is left")

func (*scripted) About() About        { return About{Name: "scripted", Alone: true} }
func (*scripted) Flags(*Flags)        {}
func (*scripted) Changed(string) bool { return true }

func (w *scripted) All() map[string]string {
	return map[string]string{"size": strconv.Itoa(w.flags.Settings.Size), "topic": "<b>\nBenchmarkForged 1 1 ns/op"}
}

func (w *scripted) Run(ctx context.Context, run *Run) error {
	record := run.Lane("the lane", true).Recorder()
	if len(w.sizes) == len(w.rates) {
		record.Record(time.Now(), time.Hour, 1)
		return errNoRate
	}
	rate := w.rates[len(w.sizes)]
	w.sizes = append(w.sizes, run.Size)
	if rate > 0 {
		record.Record(time.Now(), time.Microsecond, rate*run.Size)
	} else {
		run.noteDoubt("nothing was sent")
	}
	run.Count("renewals", uint64(len(w.sizes)))
	return rig.Sleep(ctx, time.Duration(run.Size)*time.Second)
}

// sweep runs the workload on a fake clock, with the goal of 10 messages/s.
func (w *scripted) sweep(t *testing.T, rounds int, sizes ...int) (s *Sweep, err error) {
	w.flags = Flags{FlagSet: w, Settings: DefaultSettings()}
	var combinations []func()
	for _, size := range sizes {
		combinations = append(combinations, func() { w.flags.Settings.Size = size })
	}
	synctest.Test(t, func(t *testing.T) {
		setup := Setup{Progress: &w.progress, Goals: []Goal{{Metric: "rate", Bound: 10}}}
		s, err = ExecuteSweep(t.Context(), w, &w.flags, setup, rounds, combinations)
	})
	return s, err
}

func wantParts(t *testing.T, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("%q is missing in\n%s", part, text)
		}
	}
}

func TestSweepAlternatesAndReportsMedians(t *testing.T) {
	w := &scripted{rates: []int{1000, 20, 100, 0, 200, 30}}
	s, err := w.sweep(t, 3, 1, 5)
	if err != nil || !slices.Equal(w.sizes, []int{1, 5, 1, 5, 1, 5}) {
		t.Fatalf("the runs had the sizes %v: %v", w.sizes, err)
	}
	wantParts(t, w.progress.String(), "round 2 of 3 (size 1)  about 12s left", "round 3 of 3 (size 5)  about 5s left")
	if err := s.Missed(); err == nil || !strings.HasPrefix(err.Error(), "round 2 (size 5): goals missed") {
		t.Errorf("the missed goals are %v", err)
	}

	var text, html, benchstat strings.Builder
	s.Text(&text)
	encoded, err := json.Marshal(s)
	if err := errors.Join(err, s.HTML(&html), s.Benchstat(&benchstat)); err != nil {
		t.Fatal(err)
	}
	wantParts(t, text.String(), "1 run MISSED", "--size=1,5", "5\tlease renewals\t4\t2..6", "1\tthe lane\t200\t100..1000",
		"5\tthe lane\t20\t0..30\t0.0\t1µs\t1µs..1µs") // a round without messages has no latency
	wantParts(t, string(encoded), `{"size":1,"lane":"the lane","rounds":3,"msgs_per_s":{"median":200,"min":100,"max":1000}`,
		"In 1 of 6 runs, such as round 2 (size 5): This result is unreliable")
	wantParts(t, html.String(), "100..1000", `<rect width="20.0%"`, `x1="10.0%" x2="100.0%"`, "&lt;b&gt;")
	wantParts(t, benchstat.String(),
		"\nBenchmarkScripted/lane=the_lane/size=5\t100\t20.00 msgs/s\t1000 p50-ns\t1000 p99-ns\n",
		"\nBenchmarkScripted/lane=the_lane/size=5\t1\t0.00 msgs/s\n")
	if n := strings.Count(benchstat.String(), "\nBenchmark"); n != len(w.rates) {
		t.Errorf("benchstat gets %d results in\n%s", n, &benchstat)
	}
}

func TestSweepLeavesOutAFailedRun(t *testing.T) {
	s, err := (&scripted{rates: []int{100, 20, 200}}).sweep(t, 3, 1, 5)
	if !errors.Is(err, errNoRate) {
		t.Fatalf("got %v", err)
	}
	wantParts(t, err.Error(), "round 2 of 3 (size 5)")
	var text strings.Builder
	s.Text(&text)
	wantParts(t, text.String(), "Only 3 of 6 runs", "up to 2 rounds", "\t150\t100..200", "\t20\t20..20")

	if s, _ := new(scripted).sweep(t, 3, 1); s != nil {
		t.Error("a sweep without a complete run has a result")
	}
}

func TestSweepSaysWhichRunANoteIsAbout(t *testing.T) {
	for want, rates := range map[string][]int{
		"note: round 1 (size 5): nothing was sent": {100, 0},
		"note: nothing was sent":                   {0, 0},
	} {
		s, err := (&scripted{rates: rates}).sweep(t, 1, 1, 5)
		if err != nil {
			t.Fatal(err)
		}
		notes := slices.DeleteFunc(s.remarks(), func(line string) bool { return !strings.HasPrefix(line, "note:") })
		if !slices.Equal(notes, []string{want}) {
			t.Errorf("got %q, want %q", notes, want)
		}
	}
}

func TestSweepChecksAllCombinationsFirst(t *testing.T) {
	w := &scripted{rates: []int{100}}
	_, err := w.sweep(t, 1, 1, -1)
	if _, ok := errors.AsType[*SettingError](err); !ok || len(w.sizes) > 0 {
		t.Errorf("got %v after %d runs", err, len(w.sizes))
	}
}

func TestTimeLeftFollowsTheNearerLimit(t *testing.T) {
	const elapsed, messages = 2 * time.Second, 100
	for _, c := range []struct {
		run  *Run
		want time.Duration
	}{
		{&Run{Settings: Settings{WarmUp: time.Second, Duration: 5 * time.Second, Messages: 1 << 63}}, 4 * time.Second},
		{&Run{Settings: Settings{Duration: time.Hour, Messages: 400}}, 6 * time.Second},
		{&Run{Settings: Settings{Duration: 5 * time.Second}, forecast: forecast{laterRuns: 2}}, 13 * time.Second},
		{&Run{Settings: Settings{Duration: time.Hour}, hasPhases: true}, 0},
		{&Run{Settings: Settings{Messages: 1 << 63}}, 0},
	} {
		if got := c.run.timeLeft(c.run.began.Add(elapsed), messages); got != c.want {
			t.Errorf("%+v: got %v, want %v", c.run.Settings, got, c.want)
		}
	}
}

func TestSweepWarnsIfItsRoundsDiffer(t *testing.T) {
	s, err := (&scripted{rates: []int{100, 100, 500, 120}}).sweep(t, 2, 1, 5)
	if warnings := s.warnings(); err != nil || len(warnings) != 1 {
		t.Fatalf("the warnings are %q: %v", warnings, err)
	}
	wantParts(t, s.warnings()[0], "rates of the lane (size 1) differ by a factor of 5.0")
}

func TestKillsShowNoRate(t *testing.T) {
	r := &Report{Workload: "kills", Lanes: []LaneReport{{Name: killLane, Main: true, Rate: Rate{Messages: 3, MessagesPerS: 4321, MBPerS: 8765}}}}
	for _, s := range []*Sweep{sweepOfOneRun(r, nil), {rounds: 2, planned: 2, runs: [][]*Report{{r, r}}}} {
		var out strings.Builder
		s.Text(&out)
		if err := errors.Join(s.HTML(&out), s.Benchstat(&out)); err != nil {
			t.Fatal(err)
		}
		for _, rate := range []string{"\t4321", ">4321", "\t8765", ">8765"} {
			if strings.Contains(out.String(), rate) {
				t.Errorf("the report of %d rounds has %q", s.rounds, rate)
			}
		}
	}
}
