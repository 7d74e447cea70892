package scheduler

import (
	"cmp"
	"errors"
	"math"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/mmaplog"
)

// A message that is neither pending nor among the recent deliveries has ended long ago. As a last resort, a search reads
// the log from the message's original record to the record that ended it. For a replaced message that is seldom far.

// errTraced ends a scan of the log that has no message left to follow.
var errTraced = errors.New("no message is left to follow")

// tracer follows messages through the log. Messages whose records are close to each other share one scan.
type tracer struct {
	search
	waiting  []*Query            // the queries whose original records the scan has not reached, in log order
	followed map[uint64][]*Query // the others that are open, by the number of their message's newest record
	limit    uint64              // the position at which the scan gives up
}

// trace answers those of queries whose messages have ended within MostTracedBytes of their original records. It sets
// the error of the queries for which a read has failed.
func (sc search) trace(queries []*Query) {
	slices.SortFunc(queries, func(a, b *Query) int { return cmp.Compare(a.original.position, b.original.position) })
	t, log := tracer{search: sc, waiting: queries}, sc.s.j.Log()
	for len(t.waiting) > 0 {
		from := t.waiting[0].original.position
		t.followed = map[uint64][]*Query{}
		t.followUpTo(from)
		err := log.Scan(sc.ctx, from, log.Committed(), t.visit)
		if err == nil || errors.Is(err, errTraced) || errors.Is(err, mmaplog.ErrRemoved) {
			continue
		}
		for _, same := range t.followed {
			for _, q := range same {
				q.Err = err
			}
		}
	}
}

// followUpTo begins to follow the messages whose original records lie at or below position.
func (t *tracer) followUpTo(position uint64) {
	for len(t.waiting) > 0 && t.waiting[0].original.position <= position {
		q, number := t.waiting[0], t.waiting[0].original.place.Number
		t.waiting, t.followed[number] = t.waiting[1:], append(t.followed[number], q)
		t.limit = position + t.s.MostTracedBytes
	}
}

func (t *tracer) visit(r mmaplog.Record) error {
	position := r.Header.Position
	if position > t.limit {
		return errTraced
	}
	t.followUpTo(position)
	switch r.Header.Type {
	case codec.TypeDelayed:
		if p := codec.ParseDelayedPlace(r.Assigned); !p.IsCopy() {
			t.withdraw(p.Replaces, delay.Replaced)
		} else if same := t.followed[p.Replaces]; same != nil {
			delete(t.followed, p.Replaces)
			t.followed[p.Number] = same
		}
	case codec.TypeRecall:
		var recall codec.Recall
		if recall.Decode(r.Payload) == nil {
			t.withdraw(recall.Number, delay.Recalled)
		}
	case codec.TypeFire:
		t.visitFire(&r)
	}
	if len(t.followed) == 0 {
		return errTraced
	}
	return nil
}

// withdraw answers the queries that follow a number, if there are any.
func (t *tracer) withdraw(number uint64, how delay.Withdrawal) {
	for _, q := range t.followed[number] {
		q.Found = q.original.withdrawn(how)
	}
	delete(t.followed, number)
}

// visitFire answers the queries whose messages a FIRE record has ended.
func (t *tracer) visitFire(r *mmaplog.Record) {
	var fire codec.Fire
	if fire.Decode(r.Payload) != nil {
		return
	}
	before := len(t.followed)
	for i := range fire.Entries {
		delete(t.followed, fire.Entries[i].Number)
	}
	if len(t.followed) < before {
		_, _ = t.amongFired(r.Header.Position, r.Header.Position, 1, math.MaxInt) // a failure leaves the search's error
	}
}
