package bench

import (
	"fmt"
	"math"
	"slices"
	"time"
)

// forecast is what a run knows about the rest of its sweep.
type forecast struct {
	end       time.Time // when the sweep should end; zero during its first run
	laterRuns int
}

// forecastSweep predicts the rest of a sweep from the lengths of its complete runs. A run should take as long as its
// combination did in the round before, or else as long as the run before it.
func forecastSweep(now time.Time, lengths []time.Duration, combinations, planned int) forecast {
	f := forecast{laterRuns: planned - len(lengths) - 1}
	if len(lengths) == 0 {
		return f
	}
	latest := slices.Repeat(lengths[len(lengths)-1:], combinations)
	for i, length := range lengths {
		latest[i%combinations] = length
	}
	f.end = now
	for i := len(lengths); i < planned; i++ {
		f.end = f.end.Add(latest[i%combinations])
	}
	return f
}

// timeLeft estimates how long the run and the rest of its sweep will take. messages is how many the first lane has
// handled. The result is not positive if the time is unknown.
func (run *Run) timeLeft(now time.Time, messages float64) time.Duration {
	if !run.forecast.end.IsZero() {
		return run.forecast.end.Sub(now)
	}
	elapsed := now.Sub(run.began)
	var limits []float64 // in nanoseconds, which a huge Messages can take beyond the range of a Duration
	if run.Duration > 0 {
		limits = append(limits, float64(run.WarmUp+run.Duration))
	}
	if run.Messages > 0 && messages > 0 {
		limits = append(limits, float64(elapsed)*float64(run.Messages)/messages)
	}
	if len(limits) == 0 || run.hasPhases {
		return 0
	}
	total := max(slices.Min(limits), float64(elapsed)) * float64(1+run.forecast.laterRuns)
	if total >= math.MaxInt64 {
		return 0
	}
	return time.Duration(total) - elapsed
}

// timeLeftPhrase returns the end of a progress line.
func timeLeftPhrase(left time.Duration) string {
	if left = left.Round(time.Second); left <= 0 {
		return ""
	}
	return fmt.Sprintf("  about %v left", left)
}
