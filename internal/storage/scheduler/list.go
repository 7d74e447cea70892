package scheduler

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/stored"
	"github.com/leasemq/leasemq/internal/system/readfault"
	"github.com/leasemq/leasemq/protocol"
)

// listBatch is the most index entries that List checks against the state in one hold of the journal lock.
const listBatch = 1024

// ListPlace is the position at which List starts. If Behind is 0, the list starts with the messages that are due at
// DueMs. Otherwise it continues a previous page: DueMs is from that page's last row, and Behind is its result next.
type ListPlace struct {
	DueMs  int64
	Behind uint64
}

// placeKindBit is the bit of ListPlace.Behind that holds the delay's kind. The lower bits hold the message's number.
const placeKindBit = 63

// startOf returns the due time at which the entries of one kind start, and the message number after which they start
// within that millisecond. Messages that are due in the same millisecond are listed in order of kind.
func (p ListPlace) startOf(kind delay.Kind) (dueMs int64, afterNumber uint64) {
	last := delay.Kind(p.Behind >> placeKindBit)
	switch {
	case p.Behind == 0 || kind > last:
		return p.DueMs, 0
	case kind < last:
		return p.DueMs + 1, 0
	}
	return p.DueMs, p.Behind &^ (1 << placeKindBit)
}

// listedRow is a row with the value of ListPlace.Behind that continues the list after it.
type listedRow struct {
	protocol.DelayedRow
	tag, uniqueKey string
	behind         uint64
}

// List returns up to limit pending messages of a topic in order of due time, starting at from. next is the value of
// ListPlace.Behind for the following page, or 0 if there is none. List reads the disk, and fails if ctx ends.
func (s *Scheduler) List(ctx context.Context, topic uint32, from ListPlace, limit int) (rows []protocol.DelayedRow, next uint64, err error) {
	return s.ListMatching(ctx, topic, Match{}, from, limit)
}

// Match selects messages by the codec.TagHash of their tag and of their order key. A zero field selects all.
type Match struct{ TagHash, OrderHash uint64 }

func (m Match) selects(x *delay.Entry) bool {
	return (m.TagHash == 0 || m.TagHash == x.TagHash) && (m.OrderHash == 0 || m.OrderHash == x.OrderHash)
}

// ListMatching is List for the messages that match selects.
func (s *Scheduler) ListMatching(
	ctx context.Context, topic uint32, match Match, from ListPlace, limit int,
) (rows []protocol.DelayedRow, next uint64, err error) {
	page, err := s.ListPage(ctx, topic, match, from, limit)
	return page.Rows, page.Next, err
}

// ListPage is like ListMatching, but returns the whole answer. It covers the jobs that the topic has when it begins,
// and follows those that move meanwhile.
func (s *Scheduler) ListPage(
	ctx context.Context, topic uint32, match Match, from ListPlace, limit int,
) (page protocol.ListDelayedAnswer, err error) {
	l := lister{s: s, ctx: ctx, match: match, from: from, listed: map[uint64]bool{}}
	l.moves, page.Pending = s.watchMoves(topic)
	defer s.unwatchMoves(l.moves)
	if l.limit = int(min(uint64(limit), page.Pending)); l.limit == 0 { // the scan stops once all are found
		return page, nil
	}
	missing := s.Index.Missing() // a repair may end during the scan
	for kind := range delay.Kind(delay.Kinds) {
		if err := l.addIndexed(kind); err != nil {
			return page, err
		}
	}
	if err := l.addMoved(); err != nil {
		return page, err
	}
	slices.SortFunc(l.rows, func(x, y listedRow) int {
		return cmp.Or(cmp.Compare(x.DueMs, y.DueMs), cmp.Compare(x.behind, y.behind))
	})
	rows := l.rows[:min(len(l.rows), l.limit)]
	if uint64(len(rows)) < page.Pending {
		if missing = cmp.Or(missing, s.Index.Missing()); missing != nil {
			return page, fmt.Errorf("%w: the index of delayed messages is being repaired: %w", stored.ErrLater, missing)
		}
		if len(rows) == l.limit { // there may be more
			page.Next = rows[len(rows)-1].behind
		}
	}
	for i := range rows {
		page.Rows = append(page.Rows, rows[i].DelayedRow)
		page.Tags, page.UniqueKeys = append(page.Tags, rows[i].tag), append(page.UniqueKeys, rows[i].uniqueKey)
	}
	return page, nil
}

// lister collects the candidates for one page: for each kind, the first rows of the index and of the moved jobs.
type lister struct {
	s     *Scheduler
	ctx   context.Context
	match Match
	from  ListPlace
	limit int
	moves *moves

	rows   []listedRow
	listed map[uint64]bool // the jobs in rows, by their numbers when the list began
}

// start is like ListPlace.startOf, but returns a time on the clock of kind.
func (l *lister) start(kind delay.Kind) (dueMs int64, afterNumber uint64) {
	dueMs, afterNumber = l.from.startOf(kind)
	if kind == delay.Duration {
		dueMs = max(dueMs-l.s.j.Delay.AheadMs(), 0)
	}
	return dueMs, afterNumber
}

// addIndexed adds up to limit rows from the index of a kind.
func (l *lister) addIndexed(kind delay.Kind) error {
	var batch []delay.Entry
	var failed error
	full := len(l.rows) + l.limit
	addBatch := func() {
		keep := l.s.deliverable(batch)
		for i := range batch {
			if keep[i] && len(l.rows) < full && failed == nil {
				_, failed = l.add(kind, &batch[i], batch[i].Number)
			}
		}
		batch = batch[:0]
	}
	fromMs, afterNumber := l.start(kind)
	err := l.s.Index.EachOfTopic(kind, l.moves.topic, fromMs, afterNumber, func(x delay.Entry) bool {
		if x.Number < l.moves.firstNew && l.match.selects(&x) {
			batch = append(batch, x)
		}
		if len(batch) >= min(listBatch, l.limit) {
			addBatch()
		}
		return len(l.rows) < full && failed == nil && l.ctx.Err() == nil
	})
	addBatch()
	return cmp.Or(failed, err, l.ctx.Err())
}

// addMoved adds, for each kind, up to limit rows of the jobs that moved before addIndexed had read them.
func (l *lister) addMoved() error {
	for again := true; again && l.ctx.Err() == nil; {
		again = false
		jobs := l.s.pendingMoves(l.moves)
		slices.SortFunc(jobs, func(x, y movedJob) int {
			return cmp.Or(cmp.Compare(x.entry.Due, y.entry.Due), cmp.Compare(x.entry.Number, y.entry.Number))
		})
		var added [delay.Kinds]int
		for i := range jobs {
			job, x := &jobs[i], &jobs[i].entry
			fromMs, afterNumber := l.start(job.kind)
			isEarlier := x.Due < fromMs || x.Due == fromMs && x.Number <= afterNumber
			if isEarlier || l.listed[job.origin] || added[job.kind] == l.limit || !l.match.selects(x) {
				continue
			}
			ok, err := l.add(job.kind, x, job.origin)
			if err != nil {
				return err
			}
			if ok {
				added[job.kind]++
			} else if !l.s.isPending(x.Number) { // retention has moved it once more
				again = true
			}
		}
	}
	return l.ctx.Err()
}

// deliverable reports for each entry whether isDeliverable holds.
func (s *Scheduler) deliverable(entries []delay.Entry) []bool {
	keep := make([]bool, len(entries))
	s.o.Hold(func(tx *journal.Tx) {
		for i := range entries {
			keep[i] = isDeliverable(tx, &entries[i])
		}
	})
	return keep
}

// isDeliverable reports whether the message of x is still pending in a topic that was not deleted or purged.
func isDeliverable(tx *journal.Tx, x *delay.Entry) bool {
	return tx.State.Delayed.Pending(x.Number) && tx.State.Delayed.Kept(x.Topic, x.Position)
}

// add reads the row for x from the log. origin is the job's number when the list began. ok is false if the record is
// deleted or damaged. An error means that the read may work later.
func (l *lister) add(kind delay.Kind, x *delay.Entry, origin uint64) (ok bool, err error) {
	s := l.s
	at, err := s.recordAt(x.Position)
	if readfault.IsFailure(err) && !readfault.IsDamage(err) {
		return false, err
	}
	if !at.ok || at.place.Number != x.Number {
		return false, nil
	}
	p, head := &at.place, s.readHead(&at)
	if head == nil && x.Position < s.j.Log().First() {
		return false, nil
	}
	key, uniqueKey := codec.Keys(head)
	l.listed[origin] = true
	l.rows = append(l.rows, listedRow{
		tag: string(codec.Tag(head)), uniqueKey: string(uniqueKey), behind: uint64(kind)<<placeKindBit | x.Number,
		DelayedRow: protocol.DelayedRow{
			Handle: uint64(p.Handle()), MessageID: p.ID, Calendar: kind == delay.Calendar, DueMs: uint64(s.toWallMs(p.Kind, p.DueMs)),
			BornMs: uint64(s.j.Delay.ShownMs(at.bornMs)), Queue: p.Queue, Bytes: at.size, Key: string(key),
		},
	})
	return true, nil
}
