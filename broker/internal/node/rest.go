package node

import "time"

// Rest paces work that takes the lock many times in a row. Between holds it sleeps as long as the work held the lock,
// so that requests get their share.
//
// Even a short sleep takes a millisecond or two, which is longer than most holds, so the excess is credited to later
// holds.
type Rest struct {
	owed time.Duration // negative: slept in advance
}

// MaxRest bounds both the debt and the credit of a Rest, because the process may be suspended in a hold or a sleep.
const MaxRest = 10 * time.Millisecond

// Take is called after a hold that lasted held. sleep must return how long it actually slept.
func (r *Rest) Take(held time.Duration, sleep func(time.Duration) time.Duration) {
	if r.owed = min(r.owed+held, MaxRest); r.owed > 0 {
		r.owed = max(r.owed-sleep(r.owed), -MaxRest)
	}
}

// Sleep is the sleep function for Rest.Take. With Options.Manual it returns at once. Call it without the lock.
func (rd *Reader) Sleep(d time.Duration) (slept time.Duration) {
	if rd.node.Options.Manual {
		return d
	}
	began := time.Now()
	time.Sleep(d)
	return time.Since(began)
}
