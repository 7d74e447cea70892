// Package waits answers WAIT requests, and keeps the output of running jobs.
//
// A worker goroutine finds the job and reads its state under the journal lock. If the job is open, the worker parks the
// request in the same hold of the lock, so that no ack is missed. An ack, a cancellation, new output or a timer wakes
// the request, and a worker looks at the job again. Waking is therefore always safe, and decides nothing.
//
// The journal lock guards everything in this package. A method needs the lock unless its comment says otherwise.
package waits

import (
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/container/timingwheel"
	"github.com/leasemq/leasemq/protocol"
)

// Client is the sender of a WAIT. Any goroutine may call its methods, unless they say otherwise.
type Client interface {
	request.Client
	// Room returns 0 if the client must read its earlier answers before it gets more data.
	Room(n int) int
	// WatchRoom asks for a call of Waits.Resume when Room is no longer 0. It is called under the journal lock.
	WatchRoom()
	// Reply sends the frame that answers a call when the log is stable up to gate. It is called without the lock.
	Reply(call request.Call, frame []byte, gate uint64)
}

// Conn holds the waits of one client. The zero value has none.
type Conn struct {
	open     atomic.Int32 // unanswered waits
	byID     sync.Map     // those waits, by request id; needs no lock
	streams  streams
	parked   map[*wait]struct{}
	heldBack []*wait // waits whose answers have data for which the client has no room yet
}

// HasWaits reports whether a wait of the connection is unanswered. It needs no lock.
func (c *Conn) HasWaits() bool { return c.open.Load() > 0 }

// wait is one WAIT request. While it is neither parked nor held back, it belongs to a worker.
type wait struct {
	request.Call
	client     Client
	login      request.Login
	conn       *Conn
	args       *protocol.WaitRequest
	id         codec.MessageID
	arrivedMs  int64 // on the lease clock; a result that expires after this time is still returned
	deadlineMs int64 // on the lease clock; guarded by the lock even while a worker has the wait

	// The ids of the topic, the group and the subscription. Each is 0 until it is known.
	topic, group, sub uint32

	found      node.FoundMessage
	located    bool   // found is valid
	placeOnly  bool   // a result or output has located the job, so found lacks the message's tag
	tagSought  bool   // a search for that tag has been made; a second one would find no more
	delayMoves uint64 // Waits.delayMoves when the latest search began
	knowsSteps bool   // the client has protocol.FeatureSteps
	details    bool   // the client has protocol.FeatureWaitDetails
	tasks      bool   // the client also has protocol.FeatureTasks
	memoryHold bool   // the client has protocol.FeatureMemoryHold
	reasons    bool   // the client has protocol.FeatureWaitDetails and FeatureHoldupReasons
	origins    bool   // the client has protocol.FeatureWaitDetails and version 3 of the protocol

	start startCheck

	byKey        bool  // clients begin a wait by key with an await time of 0, so its reads are worth repeating too
	ended        bool  // the client has sent END_WAIT; guarded like deadlineMs
	retryUntilMs int64 // when to stop repeating a failed read; 0 unless the latest read has failed

	// These fields are valid while the wait is parked.
	timer      uint32
	job        jobKey
	next, prev *wait // the other waits for the same job
}

// jobKey identifies a job in a subscription. For a job that is delayed, or whose topic has no group, sub is 0 and offset
// is the position in the message's id.
type jobKey struct {
	sub    uint32
	queue  uint16
	offset uint64
}

func keyOfID(id codec.MessageID) jobKey {
	_, position := id.Birth()
	return jobKey{offset: position}
}

// ProgressFunc returns the holder's last note on a leased message. It is called under the journal lock.
type ProgressFunc func(session, token uint64, queue uint16, offset uint64, nowMs int64) (text string, agoMs uint64)

// Waits holds the waiting requests and the output of a leader.
type Waits struct {
	*node.Node
	progress  ProgressFunc
	endIfLate EndIfLateFunc
	addFacts  AddFactsFunc
	outputs   outputs

	dropped     spans // jobs that were deleted before their first delivery
	lostResults spans // jobs whose results were discarded without a record
	ledMs       int64 // the lease clock when the node began to lead

	workers request.Workers

	byJob      map[jobKey]*wait // the first of the job's parked waits
	byTimer    []*wait          // the wheel has no id 0
	freeTimers []uint32
	wheel      *timingwheel.Wheel

	heldBackConns int
	delayMoves    uint64 // counts the recalls and reschedules
	seen          generation
}

// generation changes with the rare events that can end any wait, and that have no hook of their own.
type generation struct {
	userChanges, moves uint64
	drops, nextSub     uint32
	topics, groups     int
	failed             bool
}

// New returns the waits of a node that is about to lead. It needs no lock.
func New(nd *node.Node, progress ProgressFunc, endIfLate EndIfLateFunc, addFacts AddFactsFunc) *Waits {
	return &Waits{
		Node: nd, progress: progress, endIfLate: endIfLate, addFacts: addFacts, outputs: outputs{byJob: map[outputKey]*output{}},
		byJob: map[jobKey]*wait{}, byTimer: make([]*wait, 1), wheel: timingwheel.New(0),
	}
}

// TakeOver must be called when the node's state is complete, before the first request.
func (ws *Waits) TakeOver() {
	ws.ledMs, ws.outputs.lostToken = ws.NowMs(), ws.State.Leases.Epochs.NewestToken()
	ws.State.Leases.OnDropped = ws.jobsDropped
}

// Start starts the workers. It needs no lock.
func (ws *Waits) Start() { ws.workers.Start(2) }

// Stop stops the workers. The caller must not hold the lock.
func (ws *Waits) Stop() { ws.workers.Stop() }

// Pending returns how many requests the workers have still to look at. It needs no lock.
func (ws *Waits) Pending() int { return ws.workers.Pending() }

// Decide accepts a WAIT of client, whose other waits are in conn.
func (ws *Waits) Decide(o *request.Request, r *protocol.WaitRequest, client Client, conn *Conn) {
	if conn.open.Load() >= protocol.MaxWaits {
		o.Refuse(protocol.LimitExceeded, protocol.MaxWaits,
			fmt.Sprintf("the connection already waits for %d jobs", protocol.MaxWaits))
		return
	}
	w := &wait{
		Call: o.Call, client: client, login: client.Login(), conn: conn, args: r, id: r.MessageID,
		arrivedMs: ws.NowMs(), deadlineMs: ws.NowMs() + int64(r.AwaitMs),
		details:    o.Features&protocol.FeatureWaitDetails != 0,
		memoryHold: o.Features&protocol.FeatureMemoryHold != 0,
		knowsSteps: o.Features&protocol.FeatureSteps != 0,
		tasks:      o.Features&protocol.FeatureWaitDetails != 0 && o.Features&protocol.FeatureTasks != 0,
		reasons:    o.Features&protocol.FeatureWaitDetails != 0 && o.Features&protocol.FeatureHoldupReasons != 0,
		origins:    o.Features&protocol.FeatureWaitDetails != 0 && o.Version >= 3,
	}
	if r.Topic != "" {
		slot, ok := ws.Topic(o, r.Topic)
		if !ok {
			return
		}
		w.topic = ws.State.Topics.At(slot).ID
	}
	w.found.Handle = codec.DelayHandle(r.Handle)
	if len(r.UniqueKey) > 0 {
		var ok bool
		if w.id, w.found, ok = ws.MessageOfKey(w.topic, r.UniqueKey); !ok {
			o.Reply(&protocol.WaitAnswer{})
			return
		}
		w.byKey, r.UniqueKey = true, nil // the key points into the frame
	}
	o.Deferred = true
	conn.open.Add(1)
	conn.byID.Store(w.ID, w)
	ws.schedule(w)
}

// End has the wait with a request id answered as if its time were up. It ignores an unknown id.
func (ws *Waits) End(requestID uint64, c *Conn) {
	if x, ok := c.byID.Load(requestID); ok {
		w := x.(*wait)
		w.deadlineMs, w.ended = ws.NowMs(), true
		if _, parked := c.parked[w]; parked {
			ws.wake(w)
		}
	}
}

// schedule has a worker look at w after the lock was released.
func (ws *Waits) schedule(w *wait) {
	ws.Later(func() { ws.workers.Add(w.client, func() { ws.serve(w) }) })
}

// park keeps w until its job changes, or until atMs on the lease clock.
func (ws *Waits) park(w *wait, job jobKey, atMs int64) {
	if n := len(ws.freeTimers); n > 0 {
		w.timer, ws.freeTimers = ws.freeTimers[n-1], ws.freeTimers[:n-1]
	} else {
		w.timer, ws.byTimer = uint32(len(ws.byTimer)), append(ws.byTimer, nil)
	}
	ws.byTimer[w.timer] = w
	ws.wheel.Schedule(w.timer, atMs)
	if w.job, w.next = job, ws.byJob[job]; w.next != nil {
		w.next.prev = w
	}
	if len(ws.byJob) == 0 { // acks pay for the hook only while a request waits
		ws.State.Leases.OnChanged = ws.jobChanged
	}
	ws.byJob[job] = w
	if w.conn.parked == nil {
		w.conn.parked = map[*wait]struct{}{}
	}
	w.conn.parked[w] = struct{}{}
}

// wake ends the parking of w, and has a worker look at its job again.
func (ws *Waits) wake(w *wait) {
	ws.wheel.Cancel(w.timer)
	ws.byTimer[w.timer] = nil
	ws.freeTimers = append(ws.freeTimers, w.timer)
	if w.next != nil {
		w.next.prev = w.prev
	}
	switch {
	case w.prev != nil:
		w.prev.next = w.next
	case w.next != nil:
		ws.byJob[w.job] = w.next
	default:
		delete(ws.byJob, w.job)
	}
	w.next, w.prev = nil, nil
	if len(ws.byJob) == 0 {
		ws.State.Leases.OnChanged = nil
	}
	delete(w.conn.parked, w)
	w.start.checked = false
	if w.found.State == protocol.MessageDelayed {
		w.located = false
	}
	ws.schedule(w)
}

// wakeJob wakes the waits for a job, or only those that follow its output.
func (ws *Waits) wakeJob(job jobKey, onlyFollowers bool) {
	for w, next := ws.byJob[job], (*wait)(nil); w != nil; w = next {
		if next = w.next; w.args.Follow || !onlyFollowers {
			ws.wake(w)
		}
	}
}

// jobChanged is lease.Table.OnChanged.
func (ws *Waits) jobChanged(slot uint32, queue uint16, offset uint64, ended bool) {
	ws.wakeJob(jobKey{ws.State.Leases.At(slot).ID, queue, offset}, !ended)
}

// jobsDropped is lease.Table.OnDropped.
func (ws *Waits) jobsDropped(slot uint32, queue uint16, from, end uint64) {
	ws.dropped.add(ws.State.Leases, slot, queue, span{from, end})
	sub := ws.State.Leases.At(slot).ID
	if end-from <= uint64(len(ws.byJob)) {
		for offset := from; offset < end; offset++ {
			ws.wakeJob(jobKey{sub, queue, offset}, false)
		}
		return
	}
	for job := range ws.byJob {
		if job.sub == sub && job.queue == queue && job.offset >= from && job.offset < end {
			ws.wakeJob(job, false)
		}
	}
}

// DelayedMoved wakes the waits for a delayed message that was recalled or rescheduled.
func (ws *Waits) DelayedMoved(id codec.MessageID) {
	ws.delayMoves++
	ws.wakeJob(keyOfID(id), false)
}

// DelayedReplaced ends the waits for a delayed message that was replaced.
func (ws *Waits) DelayedReplaced(id codec.MessageID) {
	for w := ws.byJob[keyOfID(id)]; w != nil; w = w.next {
		if w.id == id && w.located { // a search may fail, because retention may have deleted the original record
			w.found.State, w.found.Replaced = protocol.MessageTakenBack, true
		}
	}
	ws.DelayedMoved(id)
}

// holdBack keeps w until its client has read enough of its earlier answers.
func (ws *Waits) holdBack(w *wait) {
	if len(w.conn.heldBack) == 0 {
		ws.heldBackConns++
		w.client.WatchRoom()
	}
	w.conn.heldBack = append(w.conn.heldBack, w)
}

// resumeSlice is how many held-back waits one call of Resume retries. More would only be held back again.
const resumeSlice = 64

// Resume retries some waits that were held back, because their client has room again.
func (ws *Waits) Resume(c *Conn) {
	ws.resume(c, resumeSlice)
	if len(c.heldBack) > 0 {
		c.heldBack[0].client.WatchRoom()
	}
}

func (ws *Waits) resume(c *Conn, most int) {
	n := min(len(c.heldBack), most)
	if n == 0 {
		return
	}
	for _, w := range c.heldBack[:n] {
		ws.schedule(w)
	}
	if c.heldBack = c.heldBack[n:]; len(c.heldBack) == 0 {
		c.heldBack = nil
		ws.heldBackConns--
	}
}

// WakeAll wakes all waits of a client. They end if the client has disconnected or the broker is shutting down.
func (ws *Waits) WakeAll(c *Conn) {
	for w := range c.parked {
		ws.wake(w)
	}
	ws.resume(c, len(c.heldBack))
}

// HoldsBack reports whether answers wait for a client to read its output.
func (ws *Waits) HoldsBack() bool { return ws.heldBackConns > 0 }

// NextTimer returns a lower bound of the lease-clock time at which a wait is due. ok is false if none is parked.
func (ws *Waits) NextTimer() (atMs int64, ok bool) { return ws.wheel.Next() }

// Tick wakes the waits whose time has come, and frees old output. It reports whether more work is due.
func (ws *Waits) Tick(nowMs int64) (more bool) {
	leases := ws.State.Leases
	now := generation{
		userChanges: ws.UserChanges.Load(), moves: leases.Moves(), drops: leases.Drops(), nextSub: leases.Subs.NextID(),
		topics: ws.State.Topics.Count(), groups: ws.State.Sessions.GroupCount(), failed: ws.HasFailed.Load(),
	}
	if now != ws.seen {
		ws.seen = now
		ws.dropped.forgetDeleted(leases)
		ws.lostResults.forgetDeleted(leases)
		for timer, w := range ws.byTimer {
			if w != nil {
				ws.wheel.Schedule(uint32(timer), nowMs)
			}
		}
	}
	more = ws.wheel.Advance(nowMs, node.EntriesPerHold, func(timer uint32) { ws.wake(ws.byTimer[timer]) })
	return ws.outputs.freeDue(nowMs, ws.isLeased, ws.willContinue) || more
}

// AddStats adds the metrics of waits and output.
func (ws *Waits) AddStats(add func(name string, value uint64)) {
	add("waits_parked", uint64(ws.wheel.Len()))
	add("output_bytes", uint64(ws.outputs.bytes))
}
