package query

import (
	"cmp"
	"errors"
	"slices"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/internal/state/steptable"
	"github.com/leasemq/leasemq/internal/storage/stored"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// openPage builds one answer to LIST_OPEN or LIST_WAITING. Under the lock it collects the open messages among at most
// deadSlice. A worker then reads their tags and order keys from the queue index, and the details of those that match
// from the log.
type openPage struct {
	qs     *Queries
	r      *protocol.ListOpenRequest
	only   *jobState // for LIST_WAITING, jobReady or jobBlocked
	answer protocol.ListOpenAnswer
	rows   []openRow
	filter []uint64 // tag hashes of the subscription
	left   int      // how many more messages and cursors may be inspected
	// withReasons gives a postponed message the reason of its postponement as its error.
	withReasons bool

	block      []consumequeue.Entry // the index entries that were read last
	blockQueue uint16
	blockFirst uint64
}

// keyStepsPerMessage is how many steps along the messages of a key count as one inspected message. Without this charge,
// the time under the lock would grow with the limit of a key.
const keyStepsPerMessage = 16

// openRow is an open message that may be part of the answer.
type openRow struct {
	node.MessageRow
	unreached   bool // no pop has come to it
	leftMs      uint64
	postponedMs int64  // when its handler postponed it, by the delay clock; 0 if its last attempt ended otherwise
	reason      string // of that postponement

	// These fields are set if the request has Suspended.
	suspendedMs   int64 // by the delay clock
	awaited       steptable.Step
	awaitsSeveral bool
}

// listOpen answers with a page of a group's open messages.
func (qs *Queries) listOpen(o *request.Request, r *protocol.ListOpenRequest) {
	if r.WithSeveral && o.Version < 3 {
		o.Refuse(protocol.Invalid, 0, "the field with several needs version 3 of the protocol")
		return
	}
	qs.answerOpen(o, r, nil)
}

// listWaiting answers with a page of the ready or the blocked messages that a group's cursors have passed.
func (qs *Queries) listWaiting(o *request.Request, r *protocol.ListWaitingRequest) {
	only := jobReady
	if r.Blocked {
		only = jobBlocked
	}
	qs.answerOpen(o, &protocol.ListOpenRequest{Page: r.Page, OrderKey: r.OrderKey}, &only)
}

func (qs *Queries) answerOpen(o *request.Request, r *protocol.ListOpenRequest, only *jobState) {
	subs, ok := qs.listedSubscriptions(o, &r.Page)
	if !ok {
		return
	}
	if o.User != nil && (r.Tag != "" || r.OrderKey != "") { // the answer reveals the tags and keys of messages
		topics := qs.State.Topics
		for _, slot := range subs {
			if !o.Require(request.LookAtTopic(topics.Name(topics.SlotOf(qs.State.Leases.At(slot).Topic)))) {
				return
			}
		}
	}
	p := &openPage{qs: qs, r: r, only: only, left: deadSlice, withReasons: o.Features&protocol.FeatureTasks != 0}
	p.answer.Position = qs.Log.Appended()
	p.collect(subs)
	reader := qs.pageReader(o, &r.Page)
	o.Lookup(&qs.PeekWorkers, func() (protocol.Body, error) { return &p.answer, p.fill(reader) })
}

// collect gathers the rows of the first subscription that has any, and sets where the next page begins.
func (p *openPage) collect(subs []uint32) {
	a := &p.answer
	wanted := func(sub *lease.Sub) bool {
		return (!p.r.Retrying || sub.Waiting > 0) && (!p.r.Suspended || sub.Suspended > 0)
	}
	for sub, at := range p.qs.queuesFrom(subs, p.r.Page.From, wanted) {
		if p.left--; p.left < 0 || len(p.rows) > 0 && sub.ID != a.Sub {
			a.More, a.Next = true, at
			return
		}
		if sub.ID != a.Sub {
			a.Sub, p.filter = sub.ID, slices.Clone(p.qs.State.Leases.Filter(sub.Slot))
		}
		if p.collectQueue(sub, at); a.More {
			return
		}
	}
}

// collectQueue gathers the rows of one queue, starting at a mark.
func (p *openPage) collectQueue(sub *lease.Sub, at protocol.DeadMark) {
	qs, q, nowMs := p.qs, at.Queue, p.qs.NowMs()
	leases := qs.State.Leases
	pos := leases.Position(sub.Slot, q)
	if p.r.Retrying && pos.Waiting == 0 || p.r.Suspended && pos.Suspended == 0 || p.only != nil && !mayHave(&pos, *p.only) {
		return
	}
	requeuedOnly := p.r.Retrying || p.r.Suspended
	// If all rows match, there is no use in more than a page has.
	allMatch := (requeuedOnly || p.only != nil) && p.r.Tag == "" && p.r.OrderKey == ""
	add := func(offset uint64) bool {
		if p.left--; p.left < 0 || allMatch && len(p.rows) == int(p.r.Page.Max) {
			p.answer.More, p.answer.Next = true, protocol.DeadMark{Sub: sub.ID, Queue: q, Offset: offset}
			return false
		}
		if p.only != nil {
			if keyQueue := leases.KeyQueueOfDue(sub.Slot, q, offset); keyQueue != 0 {
				p.left -= leases.Keys.HeldBackSteps(keyQueue) / keyStepsPerMessage
			}
		}
		l := leases.Look(sub.Slot, q, offset)
		if l.IsOpen() && (!p.r.Retrying || l.AwaitsRetry(nowMs)) && (!p.r.Suspended || l.Suspended) &&
			(p.only == nil || *p.only == stateOfOpen(leases, sub.Slot, q, offset, &l, nowMs)) {
			p.addRow(sub, q, offset, &l, nowMs)
		}
		return true
	}
	leases.UnsettledBetween(sub.Slot, q, at.Offset, pos.Next, add)
	if p.answer.More || p.only != nil || requeuedOnly && pos.Ahead == 0 {
		return
	}
	end := qs.State.Topics.Queue(qs.State.Topics.SlotOfQueue(sub.Topic, q)).Next
	for offset := max(at.Offset, pos.Next); offset < end && add(offset); offset++ {
	}
}

// mayHave reports whether a queue can have ready or blocked messages that its cursor has passed.
func mayHave(pos *lease.Position, s jobState) bool {
	return s == jobReady && pos.Ready+pos.Aside+pos.KeysReady > 0 || s == jobBlocked && pos.Parked+pos.Returned > 0
}

// addRow adds an open message, unless the request asks for another kind of error.
func (p *openPage) addRow(sub *lease.Sub, q uint16, offset uint64, l *lease.Look, nowMs int64) {
	x := p.qs.openRowOf(sub, q, offset, l, nowMs, p.withReasons)
	if p.r.Suspended {
		x.suspendedMs = p.qs.DelayNowMs() - (nowMs - l.SinceMs)
		job := codec.JobPlace{Sub: sub.ID, Queue: q, Offset: offset}
		x.awaited, x.leftMs = p.qs.AwaitedStep(job)
		x.awaitsSeveral = p.r.WithSeveral && p.qs.State.Steps.Awaits(job).IsSeveral
	}
	if print := p.r.Page.Print; print == 0 || print == x.Note.Print {
		p.rows = append(p.rows, x)
	}
}

// openRowOf returns what the state knows of an unfinished message. See openPage for withReasons. It needs the lock.
func (qs *Queries) openRowOf(
	sub *lease.Sub, q uint16, offset uint64, l *lease.Look, nowMs int64, withReasons bool,
) openRow {
	x := openRow{unreached: l.Progress == lease.NotReached}
	d := lease.DeadLetter{
		Offset: offset, Token: l.Token, Attempts: l.Attempts, Failures: l.Failures, Expiries: l.Expiries, Losses: l.Losses,
	}
	if l.Progress == lease.Waiting && l.After == lease.CausePostponed { // the note is that of an earlier attempt
		x.postponedMs = qs.DelayNowMs() - (nowMs - l.SinceMs)
		if withReasons {
			reason := qs.Reasons.Of(sub.ID, q, offset, l.Token)
			x.reason, d.Note.Print = reason.Text, reason.Print
		}
	} else if l.Known {
		d.Note = qs.State.Leases.NoteAt(sub.Slot, q, offset)
	}
	if l.IsRetrying(nowMs) {
		x.leftMs = uint64(l.AtMs - nowMs)
	}
	x.MessageRow = qs.RowOf(sub, q, d)
	return x
}

// fill adds the rows that match to the answer. It runs without the lock.
func (p *openPage) fill(reader *pageReader) error {
	a, r := &p.answer, p.r
	tag, orderKey := codec.TagHash(r.Tag), codec.TagHash(r.OrderKey)
	for i := range p.rows {
		x := &p.rows[i]
		if x.unreached || tag != 0 || orderKey != 0 {
			entry, ok, err := p.indexEntry(x)
			if err != nil {
				return err
			}
			if ok && x.unreached && r.Before != 0 && entry.Position >= r.Before && entry.Flags&delay.QueueEntryFlag == 0 {
				p.skipRestOf(x.Name.Queue)
				continue
			}
			if !ok || tag != 0 && entry.TagHash != tag || orderKey != 0 && entry.OrderHash != orderKey ||
				x.unreached && len(p.filter) > 0 && !slices.Contains(p.filter, entry.TagHash) {
				continue
			}
		}
		letter, ok, err := reader.read(&x.MessageRow)
		if err != nil {
			return err
		}
		if _, born := codec.MessageID(letter.MessageID).Birth(); !ok || r.Before != 0 && born >= r.Before {
			continue
		}
		if reader.isFull(len(a.Rows)) {
			a.More, a.Next = true, markOf(&x.MessageRow)
			break
		}
		if x.postponedMs != 0 {
			letter.End, letter.DiedMs = protocol.AttemptPostponed, uint64(p.qs.Delay.ShownMs(x.postponedMs))
			letter.Error = cmp.Or(letter.Error, x.reason) // an error that is already set says that the topic is hidden
		}
		if r.Suspended {
			letter.DiedMs = uint64(p.qs.Delay.ShownMs(x.suspendedMs))
			p.addAwaited(x, reader)
		}
		a.Rows = append(a.Rows, protocol.OpenMessage{DeadLetter: letter, LeftMs: x.leftMs})
		a.Tags = reader.appendTag(a.Tags, &x.MessageRow)
	}
	return nil
}

func (p *openPage) addAwaited(x *openRow, reader *pageReader) {
	step, signal := protocol.AwaitedStep{Kind: x.awaited.Kind}, ""
	if x.awaited.Position != 0 && request.MaySee(reader.user, protocol.NamesOfTopics, x.Topic) {
		step.Name, signal = p.qs.StepName(x.awaited.Records)
	}
	if p.answer.Awaited = append(p.answer.Awaited, step); reader.withSignals {
		p.answer.Signals = append(p.answer.Signals, signal)
		if x.awaitsSeveral {
			p.answer.Several = append(p.answer.Several, uint16(len(p.answer.Rows)))
		}
	}
}

// skipRestOf makes the next page begin after a queue whose remaining messages are too new. Otherwise a list could never
// catch up with fast producers.
func (p *openPage) skipRestOf(queue uint16) {
	if a := &p.answer; a.More && a.Next.Sub == a.Sub && a.Next.Queue == queue {
		a.Next.Queue, a.Next.Offset = queue+1, 0
	}
}

// indexEntry returns the index entry of a row. ok is false if retention has removed the message.
func (p *openPage) indexEntry(x *openRow) (entry consumequeue.Entry, ok bool, err error) {
	if x.Copied {
		return x.Entry, true, nil
	}
	m := x.Name
	if m.Queue != p.blockQueue || m.Offset < p.blockFirst || m.Offset-p.blockFirst >= uint64(len(p.block)) {
		p.block = slices.Grow(p.block[:0], consumequeue.BlockEntries)[:consumequeue.BlockEntries]
		n, _ := p.qs.Index.Read(m.Topic, m.Queue, m.Offset, p.block) // Messages.Entry deals with a failure
		p.block, p.blockQueue, p.blockFirst = p.block[:n], m.Queue, m.Offset
	}
	if len(p.block) > 0 {
		entry = p.block[m.Offset-p.blockFirst]
	}
	if !entry.Written() {
		if entry, err = p.qs.Messages.Entry(m, entry); errors.Is(err, stored.ErrGone) || errors.Is(err, stored.ErrLost) {
			return entry, false, nil
		} else if err != nil {
			return entry, false, node.Unreadable(m, err)
		}
	}
	return entry, true, nil
}
