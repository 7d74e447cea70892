package bench

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/leasemq/client"
)

// maxRounds bounds the memory of a sweep, which keeps the report of every run.
const maxRounds = 1000

// sweptFlags are the flags in which the combinations of a sweep differ.
var sweptFlags = []string{"size", "batch", "rate"}

// Sweep is the result of ExecuteSweep, which runs a workload with several combinations of settings. It reports the
// median and the range of each combination's rounds. A sweep of one round and one combination writes the text, HTML and
// JSON of that run's Report instead.
type Sweep struct {
	rounds  int
	planned int         // the number of runs
	runs    [][]*Report // the complete runs, by combination and round
	only    *Report     // set if only one run was planned; it may be incomplete
	refused []error     // why combinations were left out
}

// ExecuteSweep runs a workload once for each combination in each round. The combinations alternate, so that a change in
// the machine's speed affects them all. A combination is a function that sets the sweptFlags of f.
//
// A combination that is invalid or too large for the broker is left out, and any other error ends the sweep. The result
// has the runs that were complete, also beside an error. It is nil if there is nothing to report. An invalid setting
// gives a *SettingError.
func ExecuteSweep(ctx context.Context, w Workload, f *Flags, setup Setup, rounds int, combinations []func()) (*Sweep, error) {
	if err := checkSweep(f, rounds, combinations); err != nil {
		return nil, err
	}
	s := &Sweep{rounds: rounds, planned: rounds * len(combinations)}
	var lengths []time.Duration
	var failures []error
	runs, isRefused := make([][]*Report, len(combinations)), make([]bool, len(combinations))
	for i := range s.planned {
		round, combination := i/len(combinations), i%len(combinations)
		if isRefused[combination] {
			lengths = append(lengths, 0)
			continue
		}
		combinations[combination]()
		name := strings.TrimSpace(fmt.Sprintf("round %d of %d %s", round+1, rounds, combinationName(f.All())))
		began := time.Now()
		rest := forecastSweep(began, lengths, len(combinations), s.planned)
		if setup.Progress != nil && s.planned > 1 {
			fmt.Fprintln(setup.Progress, name+timeLeftPhrase(rest.end.Sub(began)))
		}
		report, err := execute(ctx, w, f, setup, rest)
		if s.planned == 1 {
			return sweepOfOneRun(report, err), err
		}
		lengths = append(lengths, time.Since(began))
		if err == nil {
			err = context.Cause(ctx) // some workloads take an interruption for the end of their time
		}
		if err == nil {
			runs[combination] = append(runs[combination], report)
			continue
		}
		failures = append(failures, fmt.Errorf("%s: %w", name, err))
		if !refusesCombination(err) || ctx.Err() != nil {
			break
		}
		isRefused[combination] = true
		s.refused = append(s.refused, failures[len(failures)-1])
	}
	if s.runs = slices.DeleteFunc(runs, func(rounds []*Report) bool { return rounds == nil }); len(s.runs) == 0 {
		return nil, failures[len(failures)-1] // a wrong setting that all combinations share is named only once
	}
	return s, errors.Join(failures...)
}

// refusesCombination reports whether the error of a run may be due to its size, batch or rate alone.
func refusesCombination(err error) bool {
	_, isSetting := errors.AsType[*SettingError](err)
	return isSetting || errors.Is(err, client.ErrTooLarge)
}

// checkSweep checks the shared settings of all combinations, so that a mistake in the last one does not waste a round.
func checkSweep(f *Flags, rounds int, combinations []func()) error {
	if rounds < 1 || rounds > maxRounds {
		return &SettingError{fmt.Errorf("--rounds is out of range: 1 to %d", maxRounds)}
	}
	if len(combinations) == 0 {
		return &SettingError{errors.New("a sweep needs at least one combination")}
	}
	isPaced := map[bool]bool{}
	for _, apply := range combinations {
		apply()
		if err := f.Settings.check(); err != nil {
			return err
		}
		isPaced[f.Settings.Rate > 0] = true
	}
	if len(isPaced) > 1 {
		return &SettingError{errors.New("a list of rates cannot have 0: measure the full speed with a separate command")}
	}
	return nil
}

// sweepOfOneRun wraps the results of Execute. A run that has failed is still reported if it covers any messages.
func sweepOfOneRun(report *Report, err error) *Sweep {
	if report == nil || err != nil && report.Messages() == 0 {
		return nil
	}
	s := &Sweep{rounds: 1, planned: 1, only: report}
	if err == nil {
		s.runs = [][]*Report{{report}}
	}
	return s
}

// sweptValues returns those of the sweptFlags that a workload has. A rate of 0 is full speed, and is left out.
func sweptValues(flags map[string]string) (values []shownPair) {
	for _, name := range sweptFlags {
		if value, ok := flags[name]; ok && (name != "rate" || value != "0") {
			values = append(values, shownPair{name, value})
		}
	}
	return values
}

// combinationName returns a text such as "(size 100, batch 64)", or "" for a workload without these flags.
func combinationName(flags map[string]string) string {
	var parts []string
	for _, flag := range sweptValues(flags) {
		parts = append(parts, flag.Name+" "+flag.Value)
	}
	if parts == nil {
		return ""
	}
	return "(" + strings.Join(parts, ", ") + ")"
}

// runName identifies the run of a round, which counts from 0.
func runName(round int, r *Report) string {
	return strings.TrimSpace(fmt.Sprintf("round %d %s", round+1, combinationName(r.Flags)))
}

// Missed returns an error that lists the goals that any run has missed, or nil if all were met.
func (s *Sweep) Missed() error {
	if s.only != nil {
		return s.only.Missed()
	}
	return errors.Join(s.misses()...)
}

// misses returns one error for each run that has missed a goal.
func (s *Sweep) misses() (list []error) {
	for _, rounds := range s.runs {
		for round, r := range rounds {
			if err := r.Missed(); err != nil {
				list = append(list, fmt.Errorf("%s: %w", runName(round, r), err))
			}
		}
	}
	return list
}

// spread summarizes the values that one result had in several rounds.
type spread struct {
	Median float64 `json:"median"`
	Min    float64 `json:"min"`
	Max    float64 `json:"max"`
}

// spreadOf returns nil if there are no values. The median of an even count is the mean of the middle two, as in benchstat.
func spreadOf(values []float64) *spread {
	n := len(values)
	if n == 0 {
		return nil
	}
	sorted := slices.Sorted(slices.Values(values))
	return &spread{Median: (sorted[(n-1)/2] + sorted[n/2]) / 2, Min: sorted[0], Max: sorted[n-1]}
}

// comparedLanes returns the lanes that a sweep compares: the main lanes, or all parts of the ceiling.
func (r *Report) comparedLanes() []LaneReport {
	_, isCeiling := r.extra["ceiling"]
	return slices.DeleteFunc(slices.Clone(r.Lanes), func(l LaneReport) bool { return !l.Main && !isCeiling })
}
