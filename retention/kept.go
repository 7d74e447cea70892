package retention

import "github.com/leasemq/leasemq/lease"

// KeptLog is old log that stays because groups need messages in it.
type KeptLog struct {
	From uint64 // position: all from there to the end of the log stays
	Why  string // for people

	group, topic uint32 // whose messages; 0: those of all groups that have some unsettled
}

// For reports whether it stays for a subscription, of which so many messages are parked.
func (k *KeptLog) For(sub lease.Sub, parked uint64) bool {
	if k.group == 0 {
		return sub.Leased+sub.Waiting+uint64(sub.Dead)+parked > 0
	}
	return k.group == sub.Group && k.topic == sub.Topic
}

// Kept says what the last look at the oldest segment found; nil: no group keeps old log. Any goroutine may call it.
func (r *Retention) Kept() *KeptLog { return r.kept.Load() }
