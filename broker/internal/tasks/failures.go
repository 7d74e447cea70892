package tasks

import "slices"

const (
	// recoveryMs is how long a task must go without a failure, after a success, before it no longer counts as failing.
	recoveryMs = 10 * minuteMs
	// An error is over sooner if it has not occurred for pauseMs, and manySuccesses attempts have succeeded since.
	pauseMs       = minuteMs
	manySuccesses = 10
	maxSeries     = 8
)

// moment is a time, with the number of a task's successes until then.
type moment struct {
	atMs    int64
	numDone uint64
}

// isFollowedBy reports whether at least ms and the given number of successes lie between m and now.
func (m moment) isFollowedBy(ms int64, successes uint64, now moment) bool {
	return now.atMs-m.atMs >= ms && now.numDone-m.numDone >= successes
}

// series is the recent failures with one kind of error.
type series struct {
	print   uint64
	sinceMs int64
	newest  moment
}

// failures decides since when a task has been failing. Each kind of error has its own beginning, so that neither a
// stray error nor a job that keeps failing dates a later outage. An outage whose error changes keeps its beginning.
type failures struct {
	sinceMs  int64
	newest   moment   // its time is -1 before the first failure
	streakMs int64    // since when attempts have failed without a success or a pause
	series   []series // ordered by their newest failures
}

// add notes a failure whose error has the fingerprint print.
func (f *failures) add(print uint64, now moment) {
	wasWorking := f.newest.atMs < 0 || now.numDone > f.newest.numDone
	if wasWorking || now.atMs-f.newest.atMs >= pauseMs {
		f.streakMs = now.atMs
	}
	current, isRepeated := series{print, f.streakMs, now}, false
	if i := slices.IndexFunc(f.series, func(s series) bool { return s.print == print }); i >= 0 {
		if last := f.series[i].newest; !last.isFollowedBy(recoveryMs, 1, now) && !last.isFollowedBy(pauseMs, manySuccesses, now) {
			current.sinceMs, isRepeated = f.series[i].sinceMs, true
		}
		f.series = slices.Delete(f.series, i, i+1)
	} else if len(f.series) == maxSeries {
		f.series = slices.Delete(f.series, 0, 1)
	}
	f.series, f.newest = append(f.series, current), now
	if wasWorking || isRepeated { // a task that never succeeds may have a different error each time
		f.sinceMs = current.sinceMs
	}
}

func (f *failures) isFailing(now moment) bool {
	return f.newest.atMs >= 0 && !f.newest.isFollowedBy(recoveryMs, 1, now)
}
