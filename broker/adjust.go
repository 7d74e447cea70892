package broker

import "github.com/leasemq/leasemq/retention"

// Adjustable are the Options that can change while the engine runs.
type Adjustable struct {
	Limits        Limits
	Retention     Retention
	Watermark     int
	SnapshotBytes int64
}

// Adjust puts a into force. Any goroutine may call it while the engine runs. Where there is more than a limit allows,
// what is there stays, and new things are refused, as after a start with lower limits. Limits.UnreadBytes is the
// network's: whoever started it changes it there. MaxBodyBytes and CreditBytes stay as they are.
func (e *Engine) Adjust(a Adjustable) {
	e.keep(a)
	next := a.Limits.withDefaults()
	next.fit(e.log.MaxRecord())
	func() {
		sec := e.enter()
		defer sec.leave()
		for i := range limits {
			*limits[i].value(&sec.limits) = *limits[i].value(&next)
		}
		sec.limits.UnsettledQueue = next.UnsettledQueue
		sec.lookAtPops() // there may be more room
		sec.settleDown(nil)
	}()
	e.cleaner.Kick()
}

// keep notes what needs no lock.
func (e *Engine) keep(a Adjustable) {
	if a.SnapshotBytes <= 0 {
		a.SnapshotBytes = defaultSnapshotBytes
	}
	if a.Retention.Age == 0 {
		a.Retention.Age = retention.DefaultAge
	}
	e.policy.Store(&a.Retention)
	e.watermark.Store(int64(a.Watermark))
	e.snapshotBytes.Store(a.SnapshotBytes)
}
