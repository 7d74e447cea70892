package query

import (
	"errors"
	"iter"
	"slices"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/internal/state/access"
	"github.com/leasemq/leasemq/internal/storage/history"
	"github.com/leasemq/leasemq/internal/storage/stored"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// deadSlice is how many messages and cursors one page of LIST_DEAD, LIST_OPEN or LIST_LEASES covers. Each page takes
// one hold of the lock, so that millions of messages do not block other requests.
const deadSlice = 4096

// listDead answers with a page of a group's dead letters. A worker reads their errors from the log.
func (qs *Queries) listDead(o *request.Request, r *protocol.ListDeadRequest) {
	subs, ok := qs.listedSubscriptions(o, r)
	if !ok {
		return
	}
	a, reader := &protocol.ListDeadAnswer{}, qs.pageReader(o, r)
	_, all, _ := qs.Subscriptions(o, r.Group, r.Topic)
	for _, slot := range all {
		a.Dead += uint64(qs.State.Leases.At(slot).Dead)
	}
	var rows []node.MessageRow
	rows, a.Next, a.More = qs.deadFrom(subs, r)
	o.Lookup(&qs.PeekWorkers, func() (protocol.Body, error) {
		for i := range rows {
			letter, ok, err := reader.read(&rows[i])
			if err != nil {
				return nil, err
			}
			if !ok {
				continue
			}
			if reader.isFull(len(a.Rows)) {
				a.More, a.Next = true, markOf(&rows[i])
				break
			}
			a.Rows, a.Tags = append(a.Rows, letter), reader.appendTag(a.Tags, &rows[i])
		}
		return a, nil
	})
}

// listedSubscriptions returns the subscriptions that a list covers, or refuses the request. A list with bodies skips
// the topics that the user may not look at.
func (qs *Queries) listedSubscriptions(o *request.Request, r *protocol.ListDeadRequest) (subs []uint32, ok bool) {
	_, subs, ok = qs.Subscriptions(o, r.Group, r.Topic)
	if !ok || r.Bodies && r.Topic != "" && !o.Require(request.LookAtTopic(r.Topic)) {
		return nil, false
	}
	if r.Bodies {
		subs = slices.DeleteFunc(slices.Clone(subs), func(slot uint32) bool {
			return !qs.seesTopicOf(o.User, qs.State.Leases.At(slot).ID)
		})
	}
	return subs, true
}

// pageReader reads the rows of one page of LIST_DEAD or LIST_OPEN from the log. It is used without the lock.
type pageReader struct {
	describe    func(*node.MessageRow) (protocol.DeadLetter, bool, error)
	withoutBody func(*node.MessageRow) (protocol.DeadLetter, bool, error)
	user        *access.User
	withTags    bool // the client has FeatureListedTags
	withSignals bool // the client has FeatureStepRecovery
	maxRows     int
	bytes       int // of the records that were read
}

func (qs *Queries) pageReader(o *request.Request, r *protocol.ListDeadRequest) *pageReader {
	return &pageReader{
		describe: qs.Describer(r.Bodies), withoutBody: qs.Describer(false),
		user: o.User, withTags: o.Features&protocol.FeatureListedTags != 0, maxRows: int(r.Max),
		withSignals: o.Features&protocol.FeatureStepRecovery != 0,
	}
}

// appendTag appends the tag of a message that has been read, if the client accepts tags.
func (p *pageReader) appendTag(tags []string, x *node.MessageRow) []string {
	if !p.withTags {
		return nil
	}
	return append(tags, x.Tag)
}

// read returns the details of a message, without those that the user may not see. ok is false if it is gone.
func (p *pageReader) read(x *node.MessageRow) (letter protocol.DeadLetter, ok bool, err error) {
	letter, ok, err = p.describe(x)
	if errors.Is(err, stored.ErrLost) { // it must not hide the other messages of its page
		letter, ok, err = p.withoutBody(x)
	}
	if err != nil {
		err = node.Unreadable(x.Name, err)
	}
	if !request.MaySee(p.user, protocol.NamesOfTopics, x.Topic) {
		letter.Key, x.Tag, letter.Error = "", "", hiddenError(x.Topic)
	}
	p.bytes += len(letter.Record)
	return letter, ok, err
}

// isFull reports whether a page with so many rows has no room for the message that was read last.
func (p *pageReader) isFull(rows int) bool {
	return rows == p.maxRows || rows > 0 && p.bytes > protocol.MaxPopBytes
}

// markOf returns the mark at which a page begins with the message.
func markOf(x *node.MessageRow) protocol.DeadMark {
	return protocol.DeadMark{Sub: x.Sub, Queue: x.Name.Queue, Offset: x.Offset}
}

// queuesFrom yields each queue of the subscriptions that wanted accepts, with the place at which a page that begins at
// from enters it. subs must be sorted by id.
func (qs *Queries) queuesFrom(
	subs []uint32, from protocol.DeadMark, wanted func(*lease.Sub) bool,
) iter.Seq2[*lease.Sub, protocol.DeadMark] {
	return func(yield func(*lease.Sub, protocol.DeadMark) bool) {
		for _, slot := range subs {
			sub, at := qs.State.Leases.At(slot), from
			if sub.ID < from.Sub || !wanted(&sub) {
				continue
			}
			if sub.ID != from.Sub {
				at = protocol.DeadMark{Sub: sub.ID}
			}
			for ; int(at.Queue) < qs.State.Leases.Queues(slot); at.Queue, at.Offset = at.Queue+1, 0 {
				if !yield(&sub, at) {
					return
				}
			}
		}
	}
}

// deadFrom lists the dead letters of subscriptions, starting at r.From. If there are more, next is where they begin.
func (qs *Queries) deadFrom(
	subs []uint32, r *protocol.ListDeadRequest,
) (rows []node.MessageRow, next protocol.DeadMark, more bool) {
	left := deadSlice
	for sub, at := range qs.queuesFrom(subs, r.From, func(sub *lease.Sub) bool { return sub.Dead > 0 }) {
		if left--; left < 0 {
			return rows, at, true
		}
		qs.State.Leases.EachDead(sub.Slot, at.Queue, at.Offset, func(d lease.DeadLetter) bool {
			if left--; left < 0 || len(rows) == int(r.Max) {
				at.Offset, more = d.Offset, true
			} else if r.Print == 0 || d.Note.Print == r.Print {
				rows = append(rows, qs.RowOf(sub, at.Queue, d))
			}
			return !more
		})
		if more {
			return rows, at, true
		}
	}
	return rows, next, false
}

// showAttempts answers with the history of a message, which a worker reads from the log.
func (qs *Queries) showAttempts(o *request.Request, r *protocol.ShowAttemptsRequest) {
	sub, ok := qs.Subscription(o, r.Group, r.Topic)
	if !ok || !o.Require(request.LookAtTopic(r.Topic)) ||
		!node.HasQueue(o, int(r.Queue), qs.State.Leases.Queues(sub.Slot)) {
		return
	}
	m := history.Message{Sub: sub.ID, Queue: r.Queue, Offset: r.Offset}
	withTraceback := o.Features&protocol.FeatureHistories != 0
	o.Lookup(&qs.PeekWorkers, func() (protocol.Body, error) {
		h, err := qs.HistoryOf(m)
		a := &protocol.ShowAttemptsAnswer{Checkpoint: h.Checkpoint}
		if withTraceback {
			a.Traceback = string(h.Traceback)
		}
		for i := range h.Attempts {
			x := &h.Attempts[i]
			a.Attempts = append(a.Attempts, protocol.Attempt{
				End: protocol.AttemptEnd(x.End), Number: x.Number, RanMs: x.RanMs, EndedMs: uint64(qs.Delay.ShownMs(x.EndedMs)),
				Session: x.Session, ConsumerID: string(x.Consumer), Error: string(x.Error),
			})
		}
		return a, err
	})
}
