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

// The table does not know the withdrawals that precede the snapshot from which it was loaded. A search therefore reads
// the log from a message's original record to the record that ended it. For a replaced message that is seldom far.

// briefTraceBytes limits what traceBriefly reads for all queries together. It costs about as much as a scan of an index
// with a million entries.
const briefTraceBytes = 64 << 20

// errTraced ends a scan of the log that has no message left to follow.
var errTraced = errors.New("no message is left to follow")

// tracer follows messages through the log. Messages whose records are close to each other share one scan.
type tracer struct {
	search
	waiting  []*Query            // the queries whose original records the scan has not reached, in log order
	followed map[uint64][]*Query // the others that are open, by the number of their message's newest record
	reach    uint64              // how many bytes after an original record the scan reads
	limit    uint64              // the position at which the scan gives up
}

// traceBriefly answers the queries whose messages have ended soon after their original records. It leaves failures to
// everywhere.
func (sc search) traceBriefly() {
	var ended []*Query
	sc.eachOpen(func(q *Query, _ uint64) {
		if q.original.ok && q.endedAt != 0 {
			ended = append(ended, q)
		}
	})
	if len(ended) > 0 {
		sc.trace(ended, min(briefTraceBytes/uint64(len(ended)), sc.s.MostTracedBytes))
	}
	for _, q := range ended {
		q.Err = nil
	}
}

// trace answers those of queries whose messages have ended within reach bytes of their original records. It sets the
// error of the queries for which a read has failed.
func (sc search) trace(queries []*Query, reach uint64) {
	slices.SortFunc(queries, func(a, b *Query) int { return cmp.Compare(a.original.position, b.original.position) })
	t, log := tracer{search: sc, waiting: queries, reach: reach}, sc.s.j.Log()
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
		t.limit = position + t.reach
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
			if !t.s.isPending(p.Number) { // otherwise the index has the message
				t.followed[p.Number] = same
			}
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
	var ended []*Query
	for i := range fire.Entries {
		ended = append(ended, t.followed[fire.Entries[i].Number]...)
		delete(t.followed, fire.Entries[i].Number)
	}
	// A scan that a forged id has begun reads a message body, so the record must not answer other queries.
	if len(ended) > 0 {
		at := r.Header.Position
		_, _ = t.s.newSearch(t.ctx, ended).amongFired(at, at, 1, math.MaxInt) // a failure leaves the queries open
	}
}
