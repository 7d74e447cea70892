package broker

import (
	"fmt"
	"math/rand/v2"
	"runtime/debug"

	"github.com/leasemq/leasemq/assign"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/journal"
	"github.com/leasemq/leasemq/protocol"
)

// The sequencing section: log order is apply order. Inside, a request is checked, gets its position, its
// queue offsets and its token, is copied into the log's ring, and is applied. Nothing inside loads from
// or stores into a file mapping, makes a syscall, or wakes anybody: enter and leave do that around it.

// section is the engine while its lock is held: what the lock guards, and the methods that need it. enter gives it out,
// so nothing else gets at either.
type section struct {
	*Engine
	*journal.Tx

	sections    uint64
	done        int // entries that this hold has handled: see sectionEntries
	rnd         *rand.Rand
	topicRun    []topicRun        // by slot of the topic
	queueRun    []queueRun        // by slot of the queue
	subRun      []subRun          // by slot of the subscription
	sessRun     []sessionRun      // by slot of the session
	paused      map[uint32]bool   // by group id: those that give out nothing
	pauseEnds   uint64            // when the first of them does again, by the delay clock
	gates       map[uint32]uint64 // by group id: end of its newest rule change
	dispatch    dispatchList
	gone        []goneRun // in log order
	dirty       []uint32  // subscriptions to look at before the section is left
	loading     []uint32  // subscriptions that wait for the index to be loaded
	waiters     waiterTable
	starting    map[subName]*startSearch
	fullConns   int // connections with pops that are held back
	loops       []*Loop
	wakeSet     []*Loop
	silent      silentSessions
	stalls      stallWatch
	ends        endLog
	plan        plan
	ended       []endedAttempt   // by the record that is appended next
	oldDead     uint32           // subscription that was looked at last for dead letters that are too old
	beyond      uint64           // log bytes that requests have appended beyond their promises
	capped      bool             // a pop was held back by the cap on all unsettled messages
	parkedFull  bool             // one was held back because too many messages wait for their keys
	cappedBelow int              // with so many the pops are looked at again
	toldFull    map[string]int64 // by the name of a limit: lease clock of its last warning
	scratch     scratch
	measures    *leaseMeasures
	progress    *progressNotes

	// Of assigned groups: see shares.go.
	shares     map[assign.Name]*shareRun
	uneven     []assign.Name             // to be shared out, a slice of them before the section is left
	moving     map[assign.Name]*shareRun // the shares of which a queue is to move
	movesMs    int64                     // lease clock at which the next queue is taken from its owner; 0: none is to move
	claimEpoch uint32
	claimed    uint32 // claims since that epoch began
}

// enter takes the lock. Whoever enters defers leave.
func (e *Engine) enter() *section {
	e.journal.Begin()
	e.locked.sections++
	e.locked.done = 0
	e.index.Poll()
	return &e.locked
}

// leave gives the section back and wakes whom it concerns. It must be deferred: a panic inside leaves
// state that is not the log's, and ends the engine.
func (e *section) leave() {
	r := recover()
	if r == nil && e.o.Verify && !e.failed.Load() {
		r = e.tryVerify()
	}
	if r != nil {
		e.Void()
		e.fail(fmt.Errorf("panic inside the section: %v\n%s", r, debug.Stack()))
		return
	}
	e.waiting.Store(int64(e.waiters.count))
	wake := e.wakeSet
	e.wakeSet = nil
	poke := e.tickSoon()
	notes := e.End()
	e.index.Kick()
	for _, l := range wake {
		l.wake()
	}
	if poke {
		e.ticking.Kick()
	}
	for _, note := range notes {
		note()
	}
}

// hold runs do while the journal's lock is held, for the packages that append records of their own. If it appends
// something, waiting pops are served before the lock is released.
func (e *Engine) hold(do func(tx *journal.Tx)) {
	sec := e.enter()
	defer sec.leave()
	before := e.log.Appended()
	do(sec.Tx)
	if e.log.Appended() != before {
		sec.settleDown(nil)
	}
}

// message is one message on its way into the log, prepared outside the section.
type message struct {
	journal.Message
	order   uint64
	route   uint64
	routed  bool
	status  protocol.Status
	delayed bool // to become visible at: see scheduler.Scheduler.Due
	kind    codec.DelayKind
	at      int64
}

// appendMessage appends one message to a queue and applies it. Whoever calls it has the log publish what was appended,
// before anything asks how far the log has come.
func (e *section) appendMessage(topicSlot uint32, q uint16, m *message) (offset uint64, id codec.MessageID) {
	place, end := e.AppendMessage(topicSlot, q, &m.Message)
	queueSlot := e.State.Topics.QueuesOf(topicSlot)[q]
	size := uint32(codec.HeaderBytes + codec.MessageAssignedBytes + len(m.Payload))
	position := end - uint64(size)
	if at := e.queueRun[queueSlot].index.Append(consumequeue.Entry{
		Position: position, Size: size, TagHash: m.TagHash, OrderHash: m.order,
	}); at != place.Offset {
		panic(fmt.Sprintf("broker: index of queue %d is at %d, not at %d", q, at, place.Offset))
	}
	e.evicting.unread.add(position, len(e.topicRun[topicSlot].subs))
	e.dispatch.add(queueSlot, place.Topic, q, place.Offset+1, end)
	return place.Offset, place.ID
}
