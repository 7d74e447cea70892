// Package pick chooses the jobs that a pop gets. It reads the lease table and the queue index, and needs no log, clock
// or connection.
//
// The order (order.go, shares.go) offers ready jobs one at a time, and knows no limit. Then decide (decide.go) takes each
// job, skips it, blocks it by its key, or names the [Hold] that stops it. The result is a [Plan], which the caller
// appends to the log as one grant record. The plan's holds tell the caller when to try again.
//
// A key queue is the jobs that one key has to deliver in one queue, as in package lease. The table knows a job's key only
// after a record has named it, so a job reaches its key queue through a plan that blocks it.
//
// These invariants hold:
//
//  1. Only decide.go adds to a plan, or compares anything with a limit of the [Terms].
//  2. Planning changes nothing, except that it may ask the index to load a block. Code that needs to know what a pop
//     would do makes a plan and discards it.
//  3. [Picker.Commit] reports a queue as exhausted only if each of its holds ends with an event that marks the queue
//     active again, and no suspect waits in it.
//
// The caller must hold the journal lock. The scenarios in testdata show each rule and each hold.
package pick

import (
	"github.com/leasemq/leasemq/broker/internal/holdup"
	"github.com/leasemq/leasemq/broker/internal/leader/priority"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/state/keytable"
	"github.com/leasemq/leasemq/lease"
)

// Verdict is what the queue index says about a job.
type Verdict uint8

// The values of Verdict.
const (
	Deliverable Verdict = iota
	NotLoaded           // its index entry must be loaded first
	EntryLost           // its index entry is damaged, and the job waits until the index is repaired
	Filtered            // the group's tag filter rejects it
	Removed             // its segment was deleted
)

// Topic is the queue index as one subscription sees it.
type Topic interface {
	// Active reports whether a queue may have a ready job. A pop reads no other queue.
	Active(queue uint16) bool
	// End returns the offset below which the jobs of a queue can be delivered.
	End(queue uint16) uint64
	// Entry returns the index entry of a job. If the verdict is NotLoaded, the index begins to load the entry.
	Entry(queue uint16, offset uint64) (consumequeue.Entry, Verdict)
	// Deliverable returns the entries of up to n jobs from an offset on, for all of which Entry would return that verdict.
	// It may return fewer than there are.
	Deliverable(queue uint16, offset uint64, n int) []consumequeue.Entry
}

// Terms are the rules and limits of one pop.
type Terms struct {
	Sub   uint32 // slot of the subscription
	Group uint32 // id of its group
	NowMs int64  // fine reading of the lease clock
	// LogStart is where the log began when the group subscribed. The group has not lost a job that was removed earlier.
	LogStart    uint64
	LogEnd      uint64 // where the next record is appended
	LevelQueues uint16 // queues per priority level, or 0 if the topic has no priorities

	Keyed, Ordered, Fair bool // Keyed says that the group has any key rule

	holdup.Limits
	MaxJobs  int // in the answer
	MaxBytes int // of the answer's records; the first job always fits
	Record   RecordSize
	// IdleKeysLast is how many jobs at the end of a full answer must each be the only leased job of their key. It
	// needs Fair.
	IdleKeysLast int
	// WantsSuspect, if not nil, reports whether a suspect has a tag that the pop asks for. The plan ignores any other.
	WantsSuspect func(queue uint16, offset uint64) bool
}

// RecordSize bounds one grant record, and with it the work in one hold of the journal lock.
type RecordSize struct {
	Runs    int
	Skipped int // jobs that the record names without granting them
	Keys    int // jobs that are granted or put into key queues
}

// Turns says whose turn it is in one subscription. The zero value is ready for use. Turns are not part of the state,
// because grant records list their jobs.
type Turns struct {
	queue     int // the queue that the next pop reads first, in a topic without priorities
	levels    priority.Turns
	sortQueue int    // selects the queue that the next Sort reads first
	newFirst  []bool // by queue: new jobs precede the others in the next answer
}

func (t *Turns) isNewFirst(queue uint16) bool {
	return int(queue) < len(t.newFirst) && t.newFirst[queue]
}

// Picker builds one plan at a time, and reuses its memory for the next. The zero value is ready for Begin.
type Picker struct {
	Plan
	*Terms
	table *lease.Table
	topic Topic
	turns Turns // a copy, which Commit stores

	mode        mode
	hasSuspects bool // the subscription has ready suspects

	// The following fields say what the plan has used so far.
	bytes           int
	firstDeliveries int
	blocked         int
	queues          []queueUse // by queue; only those in touched are valid
	touched         []uint16
	starts          map[uint64]int // by key
	keyQueues       map[keyQueueName]keyQueueUse

	candidates []candidate // see pickFairly
	backlogs   []*queueUse // see sweep
}

// mode says what decide does with a job that no limit stops.
type mode uint8

const (
	taking        mode = iota // it takes the job, unless the job is a suspect or its key is busy
	sorting                   // it puts the job into its key queue
	takingSuspect             // it takes the job, which is a suspect
)

// queueUse is what the plan has done to one queue.
type queueUse struct {
	number    uint16
	pos       lease.Position // before the plan
	leased    int            // including the planned jobs
	unsettled int            // leased and requeued jobs, including the planned ones
	next      uint64         // the first unread job that the plan has not dealt with
	shareEnd  uint64         // the offset at which its latest share of a sweep ends, or 0
	position  uint64         // in a sweep: where the job at next lies in the log
	holds     Hold
	stalled   int // key queues that have met Loading or BehindCursor

	touched      bool
	atShareEnd   bool // it has unread jobs that only its share of the sweep holds back
	examined     bool // each source was offered or is empty, so holds explains every job that is left
	suspectWaits bool // a suspect could start, and the queue keeps a place for it
	served       bool // the plan has a job of this queue
	beganNew     bool // the first of those jobs counts as new
}

type keyQueueName struct {
	key   uint64
	queue uint16
}

// keyQueueUse is what the plan has done to one key queue.
type keyQueueUse struct {
	keytable.OpenKey // with the plan's value of Overtaken
	// passed counts, by source, the jobs at its head that decide has dealt with.
	passed           [keyBlocked + 1]int
	suspects         int // those among them that keep a place in the key's limits
	overtakenChanged bool
}

// Begin starts an empty plan, which refers to terms. Until the plan is committed or discarded, the table must not change.
func (p *Picker) Begin(table *lease.Table, topic Topic, terms *Terms, turns *Turns) {
	p.Plan = Plan{Runs: p.Runs[:0], Keys: p.Keys[:0], Rows: p.Rows[:0], Read: p.Read[:0]}
	p.table, p.topic, p.Terms, p.turns = table, topic, terms, *turns
	p.mode, p.hasSuspects = taking, table.Suspects(terms.Sub) > 0
	p.bytes, p.firstDeliveries, p.blocked = 0, 0, 0
	for _, n := range p.touched {
		p.queues[n].touched = false
	}
	p.touched = p.touched[:0]
	if n := table.Queues(terms.Sub); len(p.queues) < n {
		p.queues = make([]queueUse, n)
	}
	if p.starts == nil {
		p.starts, p.keyQueues = map[uint64]int{}, map[keyQueueName]keyQueueUse{}
	}
	clear(p.starts)
	clear(p.keyQueues)
}

// Commit stores the turns of the plan, and calls exhausted for each queue that has no job until an event marks it active.
// It must precede the plan's record, because applying the record marks queues active and may free key queues.
func (p *Picker) Commit(turns *Turns, exhausted func(queue uint16)) {
	*turns = p.turns
	for _, n := range p.touched {
		q := &p.queues[n]
		if q.examined && q.holds&staysActive == 0 && !q.suspectWaits && !q.atShareEnd {
			exhausted(n)
		}
		if !q.examined || !q.served {
			continue
		}
		for len(turns.newFirst) <= int(n) {
			turns.newFirst = append(turns.newFirst, false)
		}
		if q.pos.ByKey { // the cursor and the key queues take turns, and both have new jobs
			turns.newFirst[n] = !turns.newFirst[n]
		} else {
			turns.newFirst[n] = !q.beganNew
		}
	}
	if p.LevelQueues == 0 {
		return
	}
	for _, k := range p.keyQueues {
		if k.overtakenChanged {
			p.table.Keys.SetOvertaken(k.OpenKey, k.Overtaken)
		}
	}
}

// HoldsOf returns the reasons for which the plan has left jobs of one queue.
func (p *Picker) HoldsOf(queue uint16) Hold {
	if q := &p.queues[queue]; q.touched {
		return q.holds
	}
	return 0
}

func (p *Picker) queueCount() uint16 { return uint16(p.table.Queues(p.Sub)) }

// queue returns what the plan has done to the queue n.
func (p *Picker) queue(n uint16) *queueUse {
	q := &p.queues[n]
	if q.touched {
		return q
	}
	*q = queueUse{}
	q.number, q.pos, q.touched = n, p.table.Position(p.Sub, n), true
	q.leased, q.unsettled, q.next = int(q.pos.Leased), int(q.pos.Leased+q.pos.Waiting), q.pos.Next
	p.touched = append(p.touched, n)
	if p.hasSuspects {
		_, q.suspectWaits = p.nextSuspect(q)
	}
	return q
}

// keyQueue returns what the plan has done to the key queue k.
func (p *Picker) keyQueue(k keytable.OpenKey) keyQueueUse {
	if use, ok := p.keyQueues[keyQueueName{k.Key, k.Queue}]; ok {
		return use
	}
	return keyQueueUse{OpenKey: k}
}

func (p *Picker) setKeyQueue(use keyQueueUse) { p.keyQueues[keyQueueName{use.Key, use.Queue}] = use }
