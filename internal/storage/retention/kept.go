package retention

import "github.com/leasemq/leasemq/lease"

// KeptLog describes expired log that cannot be deleted because groups need messages in it.
type KeptLog struct {
	From uint64 // the log is kept from this position to its end
	Why  string // a human-readable reason

	group, topic uint32 // the subscription that needs it; 0 for all that have unfinished messages
}

// For reports whether the log is kept because of the subscription sub. blocked is its number of messages that wait for
// their key.
func (k *KeptLog) For(sub lease.Sub, blocked uint64) bool {
	if k.group == 0 {
		return sub.Leased+sub.Waiting+sub.Suspended+uint64(sub.Dead)+blocked > 0
	}
	return k.group == sub.Group && k.topic == sub.Topic
}

// Kept returns the log that groups kept from deletion in the last review, or nil. Any goroutine may call it.
func (r *Retention) Kept() *KeptLog { return r.kept.Load() }
