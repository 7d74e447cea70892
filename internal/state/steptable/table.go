// Package steptable is the part of the broker's state that holds the steps of jobs: where the log has their values, what
// each job awaits, and which jobs are children of which.
//
// Only log records change a Table (apply.go). It does not record whether a job is open, because the lease table knows.
// A child that is neither open nor acked has therefore failed, whatever has ended it, and no counter can get stuck.
// check.go finds the work that follows from that.
//
// These invariants hold:
//
//   - A step stays until its job has finished. The exceptions are a child whose message a crash has cut off, a failure
//     that is not final, and the repairs of a dead job (repair.go).
//   - The waits for a name that have not timed out read its signals in order: the first wait has the first signal, and so on.
//   - An awaited child without an outcome outlives its parent, until it has been cancelled.
//   - A step whose record is gone stays too, and is reported as lost. It never looks absent.
//
// The package has no locks and reads no clock. The caller must hold the journal lock for every use of a Table. Another
// goroutine may read a View without it. All times are in ms on the delay clock.
package steptable

import (
	"crypto/sha256"
	"encoding/binary"
	"iter"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/container/rowmap"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// job is a message of a subscription that has steps or signals.
type job struct {
	offset      uint64
	serial      uint64 // with epoch, the id of the message
	bytes       uint64 // of its values and its children's results
	dueMs       int64  // no open wait or gather has an earlier deadline; 0 if none has one; derived
	retryToken  uint64 // of the latest lease under which it has awaited a retry, or 0
	awaitedMs   int64  // when its awaited steps were last recorded; 0 after a restart; derived
	sub, epoch  uint32
	first, last uint32 // its steps, in the order in which they were added
	awaited     uint32 // the latest step that it has waited for, or 0
	signalBytes uint32
	outputBytes uint32
	steps       uint16 // without awaited children and signals
	children    uint16
	signals     uint16
	queue       uint16
	recovery    uint16 // steps that need protocol.FeatureStepRecovery
	numAwaited  uint16 // steps with isAwaited; if there are any, they count instead of awaited
	excused     uint8  // its failures that were failed tries of its steps
	hasUncaught bool   // some step may have marks
}

// step is one step or signal of a job.
type step struct {
	hash       uint64
	signalHash uint64 // of the name of the signal, if a wait or a signal has a key
	position   uint64 // of its STEP record
	ms         int64
	deadlineMs int64
	valueBytes uint32
	job, next  uint32
	link       uint32 // its child, a gather's newest child, or the step with which a wait or a signal is paired
	openChild  uint32 // for a gather, the child that was last found open; derived
	kind       protocol.StepKind
	timedOut   bool
	flags      stepFlags
	failures   uint8 // the failed tries of a function whose next try is due at deadlineMs
	isAwaited  bool  // see awaits.go

	outputBytes uint32
}

// stepFlags qualify a step. The numbers are part of the format of snapshots.
type stepFlags uint8

const (
	flagFailed    stepFlags = 1 << 0 // the function's failure is final
	flagNoted     stepFlags = 1 << 1 // the function has failed, but may run again
	flagKeepOpen  stepFlags = 1 << 2 // the wait's time-out does not make signals too late
	flagUncaught  stepFlags = 1 << 3 // the job has not handled the step's failure
	flagUnread    stepFlags = 1 << 4 // no wait has taken the signal; only in a finished job
	flagCorrected stepFlags = 1 << 5 // the wait's signal has replaced a mistyped one, and can be corrected again

	marks = flagUncaught | flagCorrected // a new step or a retry removes these
)

func (s *step) has(flags stepFlags) bool { return s.flags&flags != 0 }

// needsRecovery reports whether a worker without protocol.FeatureStepRecovery would misread s.
func (s *step) needsRecovery() bool {
	return s.has(flagFailed|flagKeepOpen) || s.kind == protocol.StepRewind || s.kind == protocol.StepWait && s.signalHash != 0
}

// childState is what records have said about a child. The numbers are part of the format of snapshots.
type childState uint8

const (
	childSent      childState = 0 // nothing awaits it
	childAwaited   childState = 1
	childMarked    childState = 2 // it was dead when its parent was retried, and must be retried too
	childDone      childState = 3
	childClosed    childState = 4 // its failure is final
	childAbandoned childState = 5 // it or its step has timed out, or its parent has finished, so it must be cancelled
)

// child is a message that a step has sent.
type child struct {
	offset       uint64
	serial       uint64 // with epoch, the id of the message; 0 until its MESSAGE record is applied
	result       uint64 // position of the record with its result or its reason, or 0
	endedMs      int64
	topic, epoch uint32
	step         uint32 // 0 if its parent has finished
	gather       uint32 // the step that awaits it, or 0
	sibling      uint32 // the previous child of that step
	resultBytes  uint32
	queue        uint16
	state        childState
	ending       protocol.Ending // if it is closed
}

// jobID finds a job by the id of its message.
type jobID struct {
	serial     uint64
	epoch, job uint32
}

func placeKey(queue uint16, offset uint64) uint64 { return uint64(queue)<<48 | offset }

func (j *job) MapKey() (uint32, uint64)   { return j.sub, placeKey(j.queue, j.offset) }
func (s *step) MapKey() (uint32, uint64)  { return s.job, s.hash }
func (c *child) MapKey() (uint32, uint64) { return c.topic, placeKey(c.queue, c.offset) }
func (x *jobID) MapKey() (uint32, uint64) { return x.epoch, x.serial }

func (j *job) numRows() int { return int(j.steps) + int(j.children) + int(j.signals) }

func (j *job) id() codec.MessageID { return codec.NewMessageID(j.epoch, j.serial) }

func (j *job) place() codec.JobPlace {
	return codec.JobPlace{Sub: j.sub, Queue: j.queue, Offset: j.offset}
}

func (c *child) place() codec.ChildPlace {
	return codec.ChildPlace{Topic: c.topic, Queue: c.queue, Offset: c.offset}
}

// isPending reports whether a step awaits c, and c has no outcome yet.
func (c *child) isPending() bool { return c.state == childAwaited || c.state == childMarked }

// Jobs tells a Table the state of messages.
type Jobs interface {
	// LookAtJob returns the state of a message in its subscription. It has finished if the subscription is gone.
	LookAtJob(codec.JobPlace) lease.Look
	// LookAtChild returns the state of a message in the group that has its topic's name. Without that group, the message
	// is open while its topic stores it.
	LookAtChild(codec.ChildPlace) lease.Look
	// OnlyOtherGroupsRead reports whether groups read a topic, but not the one that has its name.
	OnlyOtherGroupsRead(topic uint32) bool
	// CanExpireSteps reports whether the log can hold STEPS_EXPIRE records. Until then, finished jobs keep no steps.
	CanExpireSteps() bool
}

// Table holds the steps of all jobs. It is not safe for concurrent use.
type Table struct {
	jobs     rowmap.Map[job, *job]
	steps    rowmap.Map[step, *step]
	children rowmap.Map[child, *child]
	finished finishedJobs

	// The following fields are derived.
	ids             rowmap.Map[jobID, *jobID] // one job for each message
	jobsOfSub       map[uint32]int
	childrenOfTopic map[uint32]int
	unsent          uint32 // the child whose MESSAGE record must come next
	abandoned       int
	pending         int
	logBytes        int64
	numOutputs      int // the steps that have output

	// OnChange, if not nil, is called while a record is applied, with each entry that Check should look at afterwards.
	OnChange func(Entry)
	// OnUnread, if not nil, is called when a job finishes with signals that no wait has taken.
	OnUnread func(id codec.MessageID, signals int)

	world   Jobs
	violate func(format string, args ...any)
}

// New returns an empty table. violate is called for each record that contradicts the table, and is therefore ignored.
func New(world Jobs, violate func(format string, args ...any)) *Table {
	return &Table{
		jobs: rowmap.New[job](), steps: rowmap.New[step](), children: rowmap.New[child](), ids: rowmap.New[jobID](),
		jobsOfSub: map[uint32]int{}, childrenOfTopic: map[uint32]int{}, world: world, violate: violate,
	}
}

// Hash returns what identifies a step within its job. key is used only for an awaited child, a signal and a rewind.
func Hash(kind protocol.StepKind, name, key string) uint64 {
	b := append(append(make([]byte, 0, 2+2*protocol.MaxFieldBytes), byte(len(name))), name...)
	switch {
	case kind == protocol.StepChild:
		b = append(append(b, 1), key...)
	case kind == protocol.StepRewind, kind == protocol.StepSignal && key != "":
		b = append(append(b, byte(kind)), key...)
	}
	sum := sha256.Sum256(b) // keys come from users' data, so a collision must be hard to construct
	hash := binary.LittleEndian.Uint64(sum[:]) &^ signalBit
	if kind == protocol.StepSignal {
		hash |= signalBit
	}
	return hash
}

// NameHash returns the Hash of the step with a name, whatever its kind.
func NameHash(name string) uint64 { return Hash(protocol.StepRun, name, "") }

// signalBit is the only difference between the hashes of a step and of the signal with the same name and no key.
const signalBit = 1

// IsEmpty reports whether the table has neither unfinished jobs nor children.
func (t *Table) IsEmpty() bool { return t.jobs.Rows.Len() == 0 && t.children.Rows.Len() == 0 }

// Len returns the number of steps of all jobs, including children and signals.
func (t *Table) Len() int { return t.steps.Rows.Len() }

// NumJobs returns the number of jobs that have steps or signals.
func (t *Table) NumJobs() int { return t.jobs.Rows.Len() }

// PendingChildren returns the number of awaited children that have no outcome yet.
func (t *Table) PendingChildren() int { return t.pending }

// LogBytes estimates the size of the records that retention must keep for all steps.
func (t *Table) LogBytes() int64 { return t.logBytes }

// HasJobsIn reports whether any job of a subscription has steps or signals.
func (t *Table) HasJobsIn(sub uint32) bool { return t.jobsOfSub[sub] > 0 }

// HasChildrenIn reports whether any message of a topic is a child.
func (t *Table) HasChildrenIn(topic uint32) bool { return t.childrenOfTopic[topic] > 0 }

// AwaitedIn returns the children in a topic whose parents wait for them, in no particular order.
func (t *Table) AwaitedIn(topic uint32) (places []codec.ChildPlace) {
	rows := t.children.Rows
	for i := uint32(1); i < rows.End(); i++ {
		if c := rows.At(i); rows.Used(i) && c.topic == topic && c.isPending() {
			places = append(places, c.place())
		}
	}
	return places
}

// Usage is how much a job has stored.
type Usage struct {
	Steps, Children, Signals int
	Bytes, SignalBytes       uint64
	NeedsRecovery            bool // only a worker with protocol.FeatureStepRecovery can run the job
}

// IsFull reports whether the job has reached a limit that allows it no further step.
func (u Usage) IsFull() bool {
	return u.Steps >= protocol.MaxJobSteps || u.Bytes >= protocol.MaxJobStepBytes
}

// Usage returns how much a job has stored.
func (t *Table) Usage(p codec.JobPlace) Usage {
	i := t.findJob(p)
	if i == 0 {
		return Usage{}
	}
	j := t.jobs.Rows.At(i)
	return Usage{int(j.steps), int(j.children), int(j.signals), j.bytes, uint64(j.signalBytes), j.recovery > 0}
}

// SharesKey reports whether a job has a child with codec.ChildSharesKey, whether or not that child has ended.
func (t *Table) SharesKey(p codec.JobPlace) bool {
	j := t.findJob(p)
	if j == 0 {
		return false
	}
	for i := t.jobs.Rows.At(j).first; i != 0; i = t.steps.Rows.At(i).next {
		s := t.steps.Rows.At(i)
		if (s.kind == protocol.StepChild || s.kind == protocol.StepSend) && s.ms == codec.ChildSharesKey {
			return true
		}
	}
	return false
}

// IsOpen reports whether a job has steps or signals, and is neither finished nor dead.
func (t *Table) IsOpen(p codec.JobPlace) bool {
	if t.findJob(p) == 0 {
		return false
	}
	l := t.world.LookAtJob(p)
	return l.IsOpen()
}

// HasWaited reports whether a job has ever waited for one of its steps.
func (t *Table) HasWaited(p codec.JobPlace) bool {
	i := t.findJob(p)
	return i != 0 && t.jobs.Rows.At(i).awaited != 0
}

// ParentOf returns the job that awaits a child.
func (t *Table) ParentOf(p codec.ChildPlace) (parent codec.JobPlace, ok bool) {
	i := t.findChild(p)
	if i == 0 || !t.children.Rows.At(i).isPending() {
		return parent, false
	}
	return t.jobs.Rows.At(t.parentOf(i)).place(), true
}

// TimeOutOf returns the record that ends the wait for one child, or nil if nothing awaits that child.
func (t *Table) TimeOutOf(p codec.ChildPlace) *codec.Step {
	parent, ok := t.ParentOf(p)
	if !ok {
		return nil
	}
	s := t.steps.Rows.At(t.children.Rows.At(t.findChild(p)).step)
	return &codec.Step{Op: codec.StepTimeOut, Kind: uint8(s.kind), Job: parent, Hash: s.hash}
}

// PlaceOf returns the place of a message that has steps or signals. It may miss a message that several groups have read.
func (t *Table) PlaceOf(id codec.MessageID) (p codec.JobPlace, ok bool) {
	i := t.ids.Find(id.Parts())
	if i == 0 {
		return p, false
	}
	return t.jobs.Rows.At(t.ids.Rows.At(i).job).place(), true
}

// IDOf returns the id of a job that has steps or signals, and otherwise the zero id.
func (t *Table) IDOf(p codec.JobPlace) codec.MessageID {
	if i := t.findJob(p); i != 0 {
		return t.jobs.Rows.At(i).id()
	}
	return codec.MessageID{}
}

// stepsOf yields the steps of job ji, which may be 0, in order. The loop may change or remove the current step.
func (t *Table) stepsOf(ji uint32) iter.Seq2[uint32, *step] {
	return func(yield func(uint32, *step) bool) {
		if ji == 0 {
			return
		}
		for i := t.jobs.Rows.At(ji).first; i != 0; {
			s := t.steps.Rows.At(i)
			next := s.next
			if !yield(i, s) {
				return
			}
			i = next
		}
	}
}

func (t *Table) findJob(p codec.JobPlace) uint32 {
	if t.jobs.Rows.Len() == 0 {
		return 0
	}
	return t.jobs.Find(p.Sub, placeKey(p.Queue, p.Offset))
}

func (t *Table) findChild(p codec.ChildPlace) uint32 {
	return t.children.Find(p.Topic, placeKey(p.Queue, p.Offset))
}

func (t *Table) findStep(p codec.JobPlace, hash uint64) uint32 {
	return t.steps.Find(t.findJob(p), hash)
}

// parentOf returns the job of child i, which must have one.
func (t *Table) parentOf(i uint32) uint32 { return t.steps.Rows.At(t.children.Rows.At(i).step).job }
