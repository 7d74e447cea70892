package broker

import (
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/state"
)

// What the engine keeps beside the state to find work without looking for it: which queues may have
// something for a subscription, up to where a queue is visible, who waits. All of it is rebuilt from the
// state at the start. The sequencing section owns it; slots are those of the state's slabs.

type topicRun struct {
	turn uint32   // queue that the next SEND without a key goes to
	subs []uint32 // subscriptions of the topic
}

type queueRun struct {
	topic   uint32 // id
	visible uint64 // offsets below it are committed
	moved   bool   // visible has moved in this dispatch
	index   *consumequeue.Queue
}

type subRun struct {
	id       uint32   // of the subscription in the slot; 0: none
	active   queueSet // that may have something
	newFirst queueSet // where new messages go first in the next answer, before those that came back
	turn     int      // queue at which the next pop begins to look
	waiters  [waiterPlaces]waiterList
	gate     uint64 // end of the SUBSCRIBE record
	logStart uint64 // where the log began when it was made; 0: not known
	since    uint64 // messages from this log position on count as unread by it: see unread
	lostMs   int64  // lease clock at which a session that held messages of it has last ended by silence
	doubtMs  int64  // until when the newest pops are served first: see noteLoss
	dirty    bool
	loading  bool
	paused   bool // its group is: see pause.go
}

// queueSet is some of a topic's queues.
type queueSet []uint64

func (s queueSet) has(q uint16) bool { return int(q/64) < len(s) && s[q/64]&(1<<(q%64)) != 0 }

func (s *queueSet) put(q uint16, in bool) {
	for in && int(q/64) >= len(*s) {
		*s = append(*s, 0)
	}
	if in {
		(*s)[q/64] |= 1 << (q % 64)
	} else if s.has(q) {
		(*s)[q/64] &^= 1 << (q % 64)
	}
}

type sessionRun struct {
	id      uint64
	gate    uint64 // end of the SESSION_START record
	waiters []*waiter
	seen    []uint64 // by pop slot: newest sequence that came since the start; see popid.go
	acked   uint64   // messages, since the start of the broker
	// repeated is the newest token of which an answer was given again.
	repeated uint64
	// filtered has the subscriptions whose filter lets less through than the session has asked for, once it was told.
	filtered []uint32
	// byKey: the session was told that its group has order, or limits, by key.
	byKey bool
	work  sessionWork
}

// fit grows s so that i is a valid index.
func fit[T any](s []T, i uint32) []T {
	for int(i) >= len(s) {
		var zero T
		s = append(s, zero)
	}
	return s
}

// rebuildRuns makes the runs of everything that recovery has found. All of it is committed.
func (e *section) rebuildRuns() {
	for _, slot := range e.State.Topics.Sorted() {
		e.addTopicRun(slot)
		for _, q := range e.State.Topics.QueuesOf(slot) {
			e.queueRun[q].visible = e.State.Topics.Queue(q).Next
		}
	}
	for _, slot := range e.State.Leases.Subs() {
		e.addSubRun(slot, 0)
		e.subRun[slot].logStart = 0
	}
	for _, id := range e.State.Sessions.LiveOf(0) {
		s, _ := e.State.Sessions.Session(id)
		e.sessRun = fit(e.sessRun, s.Slot)
		e.sessRun[s.Slot].id = id
		g, _ := e.State.Sessions.GroupByID(s.Group)
		e.expectStall(s.Slot, &g.Rules.GroupRules, e.lease.Now())
	}
	for _, id := range e.State.Sessions.Groups() {
		e.notePause(id)
	}
	for _, n := range e.State.Assigned.Names() {
		e.unevenShare(n)
	}
	e.State.Leases.OnReady = e.markActive
	e.dispatched.Store(e.journal.Stable())
}

// addTopicRun makes or grows the runs of a topic and its queues.
func (e *section) addTopicRun(slot uint32) {
	t := e.State.Topics
	e.topicRun = fit(e.topicRun, slot)
	id := t.At(slot).ID
	for i, q := range t.QueuesOf(slot) {
		e.queueRun = fit(e.queueRun, q)
		if e.queueRun[q].topic != id {
			e.queueRun[q] = queueRun{topic: id, index: e.index.Queue(id, uint16(i))}
		}
	}
}

// addSubRun makes the run of a subscription. Every queue may have something for it.
func (e *section) addSubRun(slot uint32, gate uint64) {
	sub := e.State.Leases.At(slot)
	e.subRun = fit(e.subRun, slot)
	e.subRun[slot] = subRun{id: sub.ID, gate: gate, logStart: e.State.Topics.LogStart(), since: e.log.Appended(), paused: e.paused[sub.Group]}
	topicSlot := e.State.Topics.SlotOf(sub.Topic)
	e.topicRun[topicSlot].subs = append(e.topicRun[topicSlot].subs, slot)
	for q := range e.State.Leases.Queues(slot) {
		e.markActive(slot, uint16(q))
	}
}

// markActive notes that a queue may have something for a subscription.
func (e *section) markActive(slot uint32, q uint16) {
	if int(slot) >= len(e.subRun) {
		return // during recovery; rebuildRuns looks at everything
	}
	e.subRun[slot].active.put(q, true)
	e.markDirty(slot)
}

// markDirty has the waiters of a subscription looked at before the section is left.
func (e *section) markDirty(slot uint32) {
	run := &e.subRun[slot]
	if run.waiters[inLine].head != nil && !run.dirty {
		run.dirty = true
		e.dirty = append(e.dirty, slot)
	}
}

// dispatchRun is messages of one queue that become visible when the log has committed end.
type dispatchRun struct {
	queue  uint32 // slot
	topic  uint32 // id
	offset uint64 // next offset behind the run
	end    uint64 // log position behind the last record
	index  uint16
}

// dispatchList has the messages that are appended and not yet visible, in log order.
type dispatchList struct {
	runs []dispatchRun
	head int
	// moved has a run of each queue that became longer in this dispatch.
	moved []dispatchRun
	open  bool // the newest run may grow: it is of the request being handled
}

// seal ends the newest run. Runs never grow across requests, or a queue that is always being sent to
// would never become visible.
func (d *dispatchList) seal() { d.open = false }

func (d *dispatchList) add(queueSlot, topicID uint32, q uint16, next, end uint64) {
	if n := len(d.runs); n > d.head && d.open {
		if last := &d.runs[n-1]; last.queue == queueSlot {
			last.offset, last.end = next, end
			return
		}
	}
	if d.head > 4096 && d.head*2 > len(d.runs) {
		d.runs = d.runs[:copy(d.runs, d.runs[d.head:])]
		d.head = 0
	}
	d.runs = append(d.runs, dispatchRun{queueSlot, topicID, next, end, q})
	d.open = true
}

// dispatchTo moves the visible ends of queues to what is committed, and marks whom it concerns: each queue
// once, however many messages it got. It handles a slice of what there is and tells whether it left some.
func (e *section) dispatchTo(committed uint64) (more bool) {
	d := &e.dispatch
	d.moved = d.moved[:0]
	reached := committed
	for n := 0; d.head < len(d.runs) && d.runs[d.head].end <= committed; n++ {
		if n == dispatchSlice {
			more, reached = true, d.runs[d.head-1].end
			break
		}
		r := &d.runs[d.head]
		d.head++
		run := &e.queueRun[r.queue]
		if run.topic != r.topic {
			continue // deleted meanwhile
		}
		run.visible = max(run.visible, r.offset)
		if !run.moved {
			run.moved = true
			d.moved = append(d.moved, *r)
		}
	}
	for i := range d.moved {
		r := &d.moved[i]
		e.queueRun[r.queue].moved = false
		if slot, ok := e.State.Topics.WithID(r.topic); ok {
			for _, sub := range e.topicRun[slot].subs {
				e.markActive(sub, r.index)
			}
		}
	}
	if d.head == len(d.runs) {
		d.runs, d.head = d.runs[:0], 0
	}
	e.dispatched.Store(max(e.dispatched.Load(), reached))
	return more
}

// lookAtQueues has pops look at queues again.
func (e *Engine) lookAtQueues(names []state.QueueName) {
	sec := e.enter()
	defer sec.leave()
	for _, name := range names {
		for _, sub := range sec.State.Leases.SubsOf(name.Topic) {
			if int(name.Queue) < sec.State.Leases.Queues(sub) {
				sec.markActive(sub, name.Queue)
			}
		}
	}
	sec.settleDown(nil)
}

// visible is where a queue begins, and up to where its messages can be popped.
func (e *Engine) visible(q state.QueueName) (begin, end uint64, ok bool) {
	sec := e.enter()
	defer sec.leave()
	slot, ok := sec.State.Topics.QueueSlot(q.Topic, q.Queue)
	if !ok {
		return 0, 0, false
	}
	return sec.State.Topics.Queue(slot).Begin, sec.queueRun[slot].visible, true
}
