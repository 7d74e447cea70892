package scheduler

import (
	"cmp"
	"context"
	"fmt"
	"maps"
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
	listOrigin     uint64
}

// List returns up to limit pending messages of a topic in order of due time, starting at from. next is the value of
// ListPlace.Behind for the following page, or 0 if there is none. List reads the disk, and fails if ctx ends.
func (s *Scheduler) List(ctx context.Context, topic uint32, from ListPlace, limit int) (rows []protocol.DelayedRow, next uint64, err error) {
	page, err := s.ListPage(ctx, topic, Match{}, 0, from, limit)
	return page.Rows, page.Next, err
}

// Match selects messages by the codec.TagHash of their tag and of their order key. A zero field selects all.
type Match struct{ TagHash, OrderHash uint64 }

func (m Match) selects(x *delay.Entry) bool {
	return (m.TagHash == 0 || m.TagHash == x.TagHash) && (m.OrderHash == 0 || m.OrderHash == x.OrderHash)
}

// ListPage is List for the messages that match selects, and returns the whole answer. It covers the jobs that the topic
// has when it begins, and follows those that move meanwhile.
//
// If listID is not 0, the same holds for all pages with that id together: they return each such job once. A job that
// moves to a place that the list has passed follows after the others.
func (s *Scheduler) ListPage(
	ctx context.Context, topic uint32, match Match, listID uint64, from ListPlace, limit int,
) (page protocol.ListDelayedAnswer, err error) {
	l := lister{s: s, ctx: ctx, key: listKey{listID, topic, match}, from: from, listed: map[uint64]bool{}}
	page.Pending = l.begin()
	defer func() { l.end(err == nil, page.Next != 0) }()
	if l.limit = int(min(uint64(limit), page.Pending)); l.limit == 0 { // the scan stops once all are found
		return page, nil
	}
	missing := s.Index.Missing() // a repair may end during the scan
	if err = l.scan(); err == nil && len(l.rows) < l.limit && l.turnBack() {
		err = l.scan()
	}
	if err != nil {
		return page, err
	}
	if uint64(len(l.rows)) < page.Pending {
		if missing = cmp.Or(missing, s.Index.Missing()); missing != nil {
			return page, fmt.Errorf("%w: the index of delayed messages is being repaired: %w", stored.ErrLater, missing)
		}
		if len(l.rows) == l.limit { // there may be more
			page.Next = l.rows[len(l.rows)-1].behind
		}
	}
	for _, row := range l.rows {
		page.Rows = append(page.Rows, row.DelayedRow)
		page.Tags, page.UniqueKeys = append(page.Tags, row.tag), append(page.UniqueKeys, row.uniqueKey)
	}
	return page, nil
}

// lister collects the rows of one page.
type lister struct {
	s     *Scheduler
	ctx   context.Context
	key   listKey
	from  ListPlace
	limit int
	moves *moves

	list        *openList // nil without an id
	turn        uint64
	leastNumber uint64 // the index entries below it need no check

	rows   []listedRow
	listed map[uint64]bool // the jobs in rows, by their numbers when the page began
}

// begin starts to collect the moves of the topic's jobs, until end. pending is the number of those jobs.
func (l *lister) begin() (pending uint64) {
	l.s.o.Hold(func(tx *journal.Tx) {
		table := tx.State.Delayed
		l.moves = &moves{topic: l.key.topic, firstNew: table.Next(), newest: map[uint64]candidate{}}
		l.s.watchers, pending = append(l.s.watchers, l.moves), table.OfTopic(l.key.topic)
		if l.key.id != 0 {
			l.list = l.s.beginPage(table, l.key, l.from)
			l.turn = l.list.turn
		}
	})
	return pending
}

// hasList reports whether the page belongs to a list that is still open. The caller must hold the journal lock.
func (l *lister) hasList() bool { return l.list != nil && l.list.turn == l.turn }

func (l *lister) end(succeeded, hasMore bool) {
	l.s.o.Hold(func(*journal.Tx) {
		l.s.watchers = slices.DeleteFunc(l.s.watchers, func(m *moves) bool { return m == l.moves })
		switch {
		case !l.hasList() || !succeeded:
		case !hasMore && len(l.list.listed) == 0: // a repetition of the only page needs no state
			l.s.closeLists(func(key listKey, _ *openList) bool { return key == l.key })
		default:
			for i := range l.rows {
				l.list.noteListed(l.rows[i].listOrigin)
			}
		}
	})
}

// turnBack reports whether a job may have moved to a place that the list has passed. If so, it prepares a scan for
// such jobs.
func (l *lister) turnBack() (needed bool) {
	l.s.o.Hold(func(*journal.Tx) {
		if needed = l.hasList() && l.from != l.list.first && l.list.origins.next > l.list.firstNew; needed {
			l.from, l.leastNumber = l.list.first, l.list.firstNew
		}
	})
	return needed
}

// scan fills the page with the earliest jobs from l.from on. It chooses them among the first rows of the index and of
// the moved jobs, for each kind.
func (l *lister) scan() error {
	before := len(l.rows)
	for kind := range delay.Kind(delay.Kinds) {
		if err := l.addIndexed(kind); err != nil {
			return err
		}
	}
	if err := l.addMoved(); err != nil {
		return err
	}
	slices.SortFunc(l.rows[before:], func(x, y listedRow) int {
		return cmp.Or(cmp.Compare(x.DueMs, y.DueMs), cmp.Compare(x.behind, y.behind))
	})
	l.rows = l.rows[:min(len(l.rows), l.limit)]
	return nil
}

// keepWanted returns those of jobs that are still to be delivered and to be listed. The caller must hold the journal
// lock.
func (l *lister) keepWanted(tx *journal.Tx, jobs []candidate) []candidate {
	kept := jobs[:0]
	for _, job := range jobs {
		if l.listed[job.origin] || !isDeliverable(tx, &job.entry) {
			continue
		}
		if l.hasList() {
			if job.listOrigin = l.list.origins.of(job.entry.Number); !l.list.owes(job.listOrigin) {
				continue
			}
		}
		kept = append(kept, job)
	}
	return kept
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
	var batch []candidate
	var failed error
	full, batchSize := len(l.rows)+l.limit, min(listBatch, l.limit)
	addBatch := func() {
		l.s.o.Hold(func(tx *journal.Tx) { batch = l.keepWanted(tx, batch) })
		for i := range batch {
			if len(l.rows) < full && failed == nil {
				_, failed = l.add(&batch[i])
			}
		}
		batch, batchSize = batch[:0], min(listBatch, 2*batchSize)
	}
	fromMs, afterNumber := l.start(kind)
	err := l.s.Index.EachOfTopic(kind, l.moves.topic, fromMs, afterNumber, func(x delay.Entry) bool {
		if l.leastNumber <= x.Number && x.Number < l.moves.firstNew && l.key.match.selects(&x) {
			batch = append(batch, candidate{entry: x, kind: kind, origin: x.Number})
		}
		if len(batch) >= batchSize {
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
		var jobs []candidate
		l.s.o.Hold(func(tx *journal.Tx) { jobs = l.keepWanted(tx, slices.Collect(maps.Values(l.moves.newest))) })
		slices.SortFunc(jobs, func(x, y candidate) int {
			return cmp.Or(cmp.Compare(x.entry.Due, y.entry.Due), cmp.Compare(x.entry.Number, y.entry.Number))
		})
		var added [delay.Kinds]int
		for i := range jobs {
			job, x := &jobs[i], &jobs[i].entry
			fromMs, afterNumber := l.start(job.kind)
			isEarlier := x.Due < fromMs || x.Due == fromMs && x.Number <= afterNumber
			if isEarlier || added[job.kind] == l.limit || !l.key.match.selects(x) {
				continue
			}
			ok, err := l.add(job)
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

// isDeliverable reports whether the message of x is still pending in a topic that was not deleted or purged.
func isDeliverable(tx *journal.Tx, x *delay.Entry) bool {
	return tx.State.Delayed.Pending(x.Number) && tx.State.Delayed.Kept(x.Topic, x.Position)
}

// add reads the row of a job from the log. ok is false if the record is deleted or damaged. An error means that the read
// may work later.
func (l *lister) add(job *candidate) (ok bool, err error) {
	s, kind, x := l.s, job.kind, &job.entry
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
	l.listed[job.origin] = true
	l.rows = append(l.rows, listedRow{
		tag: string(codec.Tag(head)), uniqueKey: string(uniqueKey), behind: uint64(kind)<<placeKindBit | x.Number,
		listOrigin: job.listOrigin,
		DelayedRow: protocol.DelayedRow{
			Handle: uint64(p.Handle()), MessageID: p.ID, Calendar: kind == delay.Calendar, DueMs: uint64(s.toWallMs(p.Kind, p.DueMs)),
			BornMs: uint64(s.j.Delay.ShownMs(at.bornMs)), Queue: p.Queue, Bytes: at.size, Key: string(key),
		},
	})
	return true, nil
}
