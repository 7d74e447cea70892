package broker

import "time"

// rest is for work that takes many holds of the section in a row. Between them requests have the lock to themselves for
// as long as the work has held it.
//
// A sleep takes a millisecond or two however short it was meant to be, which is longer than most holds. So what was
// slept too long counts for the next ones.
type rest struct {
	owed time.Duration // negative: slept in advance
}

// mostRest bounds what is owed, and what is in advance: the process may have been stopped in a hold, or in a sleep.
const mostRest = tickFineMs * time.Millisecond

// take is called between two holds. sleep tells how long it has taken.
func (r *rest) take(held time.Duration, sleep func(time.Duration) time.Duration) {
	if r.owed = min(r.owed+held, mostRest); r.owed > 0 {
		r.owed = max(r.owed-sleep(r.owed), -mostRest)
	}
}

// sleep is for rest.take. An engine that is driven by hand has nobody to wait for.
func (e *Engine) sleep(d time.Duration) (slept time.Duration) {
	if e.o.Manual {
		return d
	}
	began := time.Now()
	time.Sleep(d)
	return time.Since(began)
}
