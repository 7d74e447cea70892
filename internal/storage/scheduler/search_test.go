package scheduler

import (
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/journal"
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

func TestSearchAllFindsEachMessageOfABatch(t *testing.T) {
	for _, seconds := range []int{2, 2 * mostSeconds} {
		r := newRig(t)
		var queries []*Query
		want := map[codec.MessageID]protocol.Status{}
		for i := range 3 * seconds {
			ref, status := r.send(0, time.Minute+time.Duration(i/3)*time.Second), protocol.OK
			switch i % 3 {
			case 1:
				r.Recall(t.Context(), topicID, []protocol.DelayRef{ref})
				status = protocol.NotPending
			case 2:
				r.Reschedule(t.Context(), topicID, []protocol.RescheduleEntry{{Handle: ref.Handle, MessageID: ref.MessageID, DeliverAt: 3_600_000}})
			}
			id := codec.MessageID(ref.MessageID)
			forged := id
			forged[len(forged)-1]++
			want[id], want[forged] = status, protocol.HandleNotFound
			queries = append(queries, &Query{ID: id}, &Query{ID: forged}, &Query{ID: id, Handle: codec.DelayHandle(ref.Handle)})
		}
		r.SearchAll(t.Context(), queries)
		for i, q := range queries {
			if q.Err != nil || q.Found.Status != want[q.ID] || q.Found.Status != protocol.HandleNotFound && q.Found.Place.ID != q.ID {
				t.Errorf("with %d seconds, query %d has %+v, %v; want %s", seconds, i, q.Found, q.Err, want[q.ID])
			}
		}
	}
}

func TestTraceAnswersOnlyTheQueriesThatItFollows(t *testing.T) {
	r := newRig(t)
	followed, other := &Query{ID: r.send(1, time.Second).MessageID}, &Query{ID: r.send(2, time.Second).MessageID}
	r.want(2*time.Second, "0:1", "1:2")
	if err := r.j.Log().SyncTo(t.Context(), r.j.Log().Appended()); err != nil {
		t.Fatal(err)
	}
	r.answerAtOrigin(followed)
	r.answerAtOrigin(other)
	r.newSearch(t.Context(), []*Query{followed, other}).trace([]*Query{followed}, briefTraceBytes)
	if followed.Found.Status != protocol.AlreadyDelivered || other.Found.Status != protocol.HandleNotFound {
		t.Errorf("the followed query has %s, and the other one %s", followed.Found.Status, other.Found.Status)
	}
}
