package bookings

import (
	"slices"

	"github.com/leasemq/leasemq/codec"
)

const (
	// maxExpectedMs is how long a job that has started is expected to book. One that never books holds back others for
	// at most that time, or for one period if that is shorter.
	maxExpectedMs = 10_000
	// A booking that waits asks again after at most minRetryMs, because a correction may have freed units. Each booking
	// ahead of it adds a millisecond, up to maxRetryMs, so that many of them do not flood the broker.
	minRetryMs, maxRetryMs = 250, 2000
	// graceMs is how late a booking may ask again before it loses its place.
	graceMs = 2000
	// maxClaimsPerJob bounds the memory of one lease. Further bookings wait without a place.
	maxClaimsPerJob = 256
)

// claim says that a leased job waits for units of one budget, or that it is expected to book some.
type claim struct {
	timer   // when it lapses
	account *account
	job     codec.JobPlace
	number  uint32 // of the booking
	units   uint32 // 0 in an expectation
}

func (c *claim) isExpectation() bool { return c.units == 0 }

// Request is a booking that a leased job asks for.
type Request struct {
	ID
	Job    codec.JobPlace
	Number uint32 // tells the bookings of one lease apart
	Units  uint32
}

// TooLarge returns a budget that could never cover a request, and its ID. ok is false if there is none.
func (t *Table) TooLarge(r *Request) (id ID, b Budget, ok bool) {
	for _, id := range r.withGroup() {
		if b := t.owner.BudgetOf(id); b.IsSet() && r.Units > b.Units {
			return id, b, true
		}
	}
	return id, b, false
}

// Ask returns 0 if the budgets cover a request at nowMs. The caller then applies its record, and calls EndWait.
// Otherwise the request waits, and must be repeated after retryMs to keep its place.
func (t *Table) Ask(r *Request, nowMs int64) (retryMs int64) {
	ids := r.withGroup()
	for i, id := range ids {
		if retryMs = t.waitFor(id, r, nowMs); retryMs > 0 {
			ids = ids[:i+1] // the units of a key that covers the request stay reserved while it waits for the group
			break
		}
	}
	if retryMs == 0 {
		return 0
	}
	for _, id := range ids {
		if t.owner.BudgetOf(id).IsSet() {
			t.putClaim(id, r.Job, r.Number, r.Units, nowMs+retryMs+graceMs)
		}
	}
	t.endClaims(r.Job, func(c *claim) bool {
		return c.isExpectation() || c.number == r.Number && !slices.Contains(ids, c.account.id)
	})
	return retryMs
}

// waitFor returns when a request should ask one budget again, or 0 if that covers it and the bookings ahead of it.
func (t *Table) waitFor(id ID, r *Request, nowMs int64) (retryMs int64) {
	a, b := t.accounts[id], t.owner.BudgetOf(id)
	if a == nil || !b.IsSet() {
		return 0
	}
	units, numAhead := uint64(r.Units), int64(0)
	for _, c := range a.waiting {
		if c.job == r.Job && c.number == r.Number {
			break
		}
		units, numAhead = units+uint64(c.units), numAhead+1
	}
	return min(max(a.fitsAtMs(units, b)-nowMs, 0), minRetryMs+numAhead, maxRetryMs)
}

// EndWait ends the wait of a request, if it has one.
func (t *Table) EndWait(r *Request) {
	t.endClaims(r.Job, func(c *claim) bool { return !c.isExpectation() && c.number == r.Number })
}

// JobStarted notes that a job with the key of id was leased at atMs, and is expected to book, unless the latest jobs
// of its group have not.
func (t *Table) JobStarted(id ID, job codec.JobPlace, atMs int64) {
	if ofGroup := t.accounts[id.wholeGroup()]; ofGroup != nil && ofGroup.numSilent >= numSizes {
		return
	}
	for _, id := range id.withGroup() {
		if b := t.owner.BudgetOf(id); b.IsSet() {
			t.putClaim(id, job, 0, 0, atMs+min(int64(b.PeriodMs), maxExpectedMs))
		}
	}
}

// JobStopped ends the claims of a job whose lease has ended.
func (t *Table) JobStopped(job codec.JobPlace) {
	t.countIfSilent(job)
	t.endClaims(job, func(*claim) bool { return true })
}

// lapseClaim ends a claim whose time has passed. A job's expectations end together.
func (t *Table) lapseClaim(lapsed *claim) {
	if lapsed.isExpectation() {
		t.countIfSilent(lapsed.job)
		t.endClaims(lapsed.job, (*claim).isExpectation)
	} else {
		t.endClaims(lapsed.job, func(c *claim) bool { return c == lapsed })
	}
}

// countIfSilent counts a job that is still expected to book.
func (t *Table) countIfSilent(job codec.JobPlace) {
	if i := slices.IndexFunc(t.claims[job], (*claim).isExpectation); i >= 0 {
		if ofGroup := t.accounts[t.claims[job][i].account.id.wholeGroup()]; ofGroup != nil {
			ofGroup.numSilent++
		}
	}
}

// HasClaims reports whether any job has a claim.
func (t *Table) HasClaims() bool { return len(t.claims) > 0 }

// putClaim adds a claim, or moves the time at which it lapses.
func (t *Table) putClaim(id ID, job codec.JobPlace, number, units uint32, untilMs int64) {
	claims := t.claims[job]
	for _, c := range claims {
		if c.account.id == id && c.number == number && c.isExpectation() == (units == 0) {
			c.units = units
			t.claimTimers.set(c, untilMs)
			return
		}
	}
	if len(claims) >= maxClaimsPerJob {
		return
	}
	c := &claim{account: t.open(id), job: job, number: number, units: units}
	if t.claims == nil {
		t.claims = map[codec.JobPlace][]*claim{}
	}
	t.claims[job] = append(claims, c)
	t.claimTimers.set(c, untilMs)
	if c.isExpectation() {
		c.account.numExpected++
	} else {
		c.account.waiting = append(c.account.waiting, c)
	}
	t.refresh(c.account)
}

// endClaims ends those claims of a job that match.
func (t *Table) endClaims(job codec.JobPlace, match func(*claim) bool) {
	claims := slices.DeleteFunc(t.claims[job], func(c *claim) bool {
		if !match(c) {
			return false
		}
		t.claimTimers.cancel(c)
		if c.isExpectation() {
			c.account.numExpected--
		} else {
			i := slices.Index(c.account.waiting, c)
			c.account.waiting = slices.Delete(c.account.waiting, i, i+1)
		}
		t.refresh(c.account)
		return true
	})
	if len(claims) > 0 {
		t.claims[job] = claims
	} else if delete(t.claims, job); len(t.claims) == 0 {
		t.claims = nil // an empty map keeps its memory
	}
}
