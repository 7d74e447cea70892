package scheduler

import (
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/journal"
	"github.com/leasemq/leasemq/protocol"
)

// Search finds a message no matter at which point of the search it is rescheduled.
func TestSearchWhileAMessageIsRescheduled(t *testing.T) {
	for at := 1; ; at++ {
		r := newRig(t)
		ref := r.send(0, time.Minute)
		due := time.Minute
		reschedule := func() {
			due += time.Minute
			entry := protocol.RescheduleEntry{Handle: ref.Handle, MessageID: ref.MessageID, DeliverAt: uint64(due.Milliseconds())}
			res := r.Reschedule(t.Context(), topicID, []protocol.RescheduleEntry{entry})[0]
			if res.Status != protocol.OK {
				t.Fatal(res.Status)
			}
			ref.Handle = res.Handle
		}
		reschedule()
		hold, holds := r.o.Hold, 0
		r.o.Hold = func(do func(tx *journal.Tx)) {
			if holds++; holds == at {
				reschedule()
			}
			hold(do)
		}
		w, err := r.Search(t.Context(), codec.MessageID(ref.MessageID), 0)
		if err != nil || w.Status != protocol.OK || uint64(w.Place.Handle()) != ref.Handle {
			t.Errorf("rescheduled before hold %d of the lock: %s, %v", at, w.Status, err)
		}
		if holds < at {
			return
		}
	}
}
