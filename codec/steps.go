package codec

// These records need format version 11.
const (
	TypeStep     Type = 113 // adds or changes one step of a job
	TypeStepsEnd Type = 114 // forgets the steps of finished jobs, and children that have lost their parent
)

// These rows need format version 11.
const (
	RowStepJob   RowKind = 113 // a JobPlace with the message's id
	RowStep      RowKind = 114 // belongs to the preceding job; in the order in which the steps were added
	RowStepChild RowKind = 115 // belongs to the preceding step; those before the first job have no parent
)

// TypeStepsExpire forgets the steps of the oldest finished jobs. It needs format version 12.
const TypeStepsExpire Type = 115

// These rows need format version 12.
const (
	RowFlaggedStep  RowKind = 116 // takes the place of a RowStep that cannot describe its step
	RowFinishedJob  RowKind = 117 // oldest first
	RowFinishedStep RowKind = 118 // belongs to the preceding finished job
)

// The properties that a worker gives to the children of a job. The broker does not interpret them.
const (
	PropertyParent  = "leasemq-parent"   // the id of the job that has sent the child
	PropertyStepKey = "leasemq-step-key" // replaces the child's id in the idempotency keys of its steps
)

// StepOp says what a STEP record does. The numbers are part of the on-disk format.
type StepOp uint8

const (
	// StepAdd adds a step. A sleep or a wait becomes the step that the job awaits. The record of a child directly
	// precedes its MESSAGE record. If an EPOCH record follows instead, the step is removed again.
	StepAdd     StepOp = 1
	StepAwait   StepOp = 2 // makes a step the one that the job awaits
	StepTimeOut StepOp = 3 // ends a wait, or the wait for all children or for one, without success
	// StepClose makes the failure of a child final. Value is the reason. Since format version 12, FromResult can instead
	// be the position of the child's last attempt.
	StepClose StepOp = 4
	// StepCopy repeats a step whose segment is about to be deleted. It replaces the record at From. If FromResult is not
	// 0, it also replaces that record, which holds the result or the reason of a child.
	StepCopy StepOp = 5
)

// These operations need format version 12. The first five add a step, as StepAdd does.
const (
	StepFail            StepOp = 6  // adds the final failure of a function
	StepNote            StepOp = 7  // adds a failure that is not final, which the next step with its Hash replaces
	StepKeepOpen        StepOp = 8  // adds a wait whose signal is also accepted after its time-out
	StepReplace         StepOp = 9  // adds a signal, and removes the one that an uncaught wait for its name has read
	StepRewind          StepOp = 10 // removes the steps from GatherHash on, and adds a step that records this
	StepUncaught        StepOp = 11 // marks a step whose failure the job has not handled
	StepWake            StepOp = 12 // ends a sleep at AddedMs
	StepRestoreFailures StepOp = 13 // raises the count of failures of the lease with Token to Ms, and changes no step
)

// These operations need format version 16.
const (
	// StepRetry gives a failure that is not final the step's count of failed tries, Ms, and the time of its next try,
	// DeadlineMs. The job awaits that time.
	StepRetry     StepOp = 14
	StepAwaitOnly StepOp = 15 // makes a sleep, a wait, a gather or a retry the only step that the job awaits
	StepAwaitAlso StepOp = 16 // adds such a step to those that the job awaits
	// StepResume makes the retrying job with Token ready, and changes no step. A RETRY_NOW would also make its retries due.
	StepResume StepOp = 17
)

// AddsStep reports whether a record with this operation adds a step.
func (op StepOp) AddsStep() bool { return op == StepAdd || op >= StepFail && op <= StepRewind }

// JobPlace identifies a message of a subscription.
type JobPlace struct {
	Sub    uint32
	Queue  uint16
	Offset uint64
}

// ChildPlace identifies the message of a child job.
type ChildPlace struct {
	Topic  uint32
	Queue  uint16
	Offset uint64
}

func appendPlace(dst []byte, id uint32, queue uint16, offset uint64) []byte {
	return le.AppendUint64(le.AppendUint16(le.AppendUint32(dst, id), queue), offset)
}

func (p JobPlace) append(dst []byte) []byte   { return appendPlace(dst, p.Sub, p.Queue, p.Offset) }
func (p ChildPlace) append(dst []byte) []byte { return appendPlace(dst, p.Topic, p.Queue, p.Offset) }
func (f *fields) jobPlace() JobPlace          { return JobPlace{f.u32(), f.u16(), f.u64()} }
func (f *fields) childPlace() ChildPlace      { return ChildPlace{f.u32(), f.u16(), f.u64()} }

// Step is the payload of a STEP record. Times are on the delay clock.
type Step struct {
	Op    StepOp
	Kind  uint8 // a protocol.StepKind
	Job   JobPlace
	ID    MessageID // of the job
	Token uint64    // of the lease under which the record was written; 0 for a signal or a copy
	Hash  uint64    // identifies the step within its job

	AddedMs int64
	Ms      int64 // the length of a sleep, a time-out, or the time that a function has run; see also ChildSharesKey
	// DeadlineMs is when a sleep ends, a time-out passes, or a child misses its start deadline; 0 for never.
	DeadlineMs int64

	// GatherHash is the Hash of the step that awaits the child. For a wait or a signal with a Key, which needs format
	// version 12, it is the hash of the signal's name.
	GatherHash uint64
	Child      ChildPlace
	Ending     uint8      // with StepClose: a protocol.Ending
	ResultKind ResultKind // with FromResult: what Value is

	From, FromResult uint64

	Name, Key []byte
	Value     Blob

	// OutputState is a protocol.StepOutputState. Unless it is 0, it needs StepOutputFormat, as Output does.
	OutputState uint8
	Output      Blob
}

// FailedMs returns when the function of a step has failed, if that was before AddedMs, and otherwise 0. The record of a
// function has no other use for GatherHash, which holds this time since format version 16.
func (r *Step) FailedMs() int64 { return int64(r.GatherHash) }

// SetFailedMs sets FailedMs.
func (r *Step) SetFailedMs(ms int64) { r.GatherHash = uint64(ms) }

// StepFieldBytes is the length of the payload of a STEP record without its name, key, value and output.
const StepFieldBytes = 118

// Type returns TypeStep.
func (*Step) Type() Type { return TypeStep }

// Append appends the payload to dst.
func (r *Step) Append(dst []byte) []byte {
	dst = append(r.Job.append(append(dst, byte(r.Op), r.Kind)), r.ID[:]...)
	for _, v := range [...]uint64{r.Token, r.Hash, uint64(r.AddedMs), uint64(r.Ms), uint64(r.DeadlineMs), r.GatherHash} {
		dst = le.AppendUint64(dst, v)
	}
	dst = append(r.Child.append(dst), r.Ending, byte(r.ResultKind))
	dst = appendShort(appendShort(le.AppendUint64(le.AppendUint64(dst, r.From), r.FromResult), r.Name), r.Key)
	return r.appendOutput(appendBlob(dst, r.Value))
}

// Decode reads a payload, into which the slices then point. It returns ErrFields if the payload is malformed.
func (r *Step) Decode(b []byte) error {
	f := fields{b: b}
	r.Op, r.Kind, r.Job = StepOp(f.u8()), f.u8(), f.jobPlace()
	copy(r.ID[:], f.take(len(r.ID)))
	r.Token, r.Hash, r.AddedMs, r.Ms, r.DeadlineMs, r.GatherHash = f.u64(), f.u64(), f.i64(), f.i64(), f.i64(), f.u64()
	r.Child, r.Ending, r.ResultKind = f.childPlace(), f.u8(), ResultKind(f.u8())
	r.From, r.FromResult, r.Name, r.Key = f.u64(), f.u64(), f.short(), f.short()
	r.Value = f.blob()
	return r.decodeOutput(&f)
}

// StepsEnd is the payload of a STEPS_END record. The awaited children of Jobs that have no outcome yet stay without a
// parent, until they have been cancelled and a later record lists them in Children.
//
//wire:record
type StepsEnd struct {
	Jobs     []JobPlace
	Children []ChildPlace
}

// Type returns TypeStepsEnd.
func (*StepsEnd) Type() Type { return TypeStepsEnd }

// StepJobRow is a job that has steps or signals.
//
//wire:record
type StepJobRow struct {
	Job JobPlace
	ID  MessageID
}

// StepRow is one step. Its fields are those of the Step that added it.
//
//wire:record
type StepRow struct {
	Kind       uint8
	Awaited    bool
	TimedOut   bool
	Hash       uint64
	Position   uint64 // of its STEP record
	ValueBytes uint32
	Ms         int64
	DeadlineMs int64
}

// FlaggedStepRow is a step that has flags, or a wait or a signal that has a key.
//
//wire:record
type FlaggedStepRow struct {
	StepRow
	Flags      uint8  // the reference of the file formats lists the values
	SignalHash uint64 // Step.GatherHash of a wait or a signal
}

// StepChildRow is the child of a step.
//
//wire:record
type StepChildRow struct {
	Child       ChildPlace
	ID          MessageID // zero if its MESSAGE record has not followed yet
	GatherHash  uint64    // 0 if it is not awaited, or has no parent
	State       uint8     // the reference of the file formats lists the values
	Ending      uint8
	Result      uint64 // the position of the record with its result or its reason, or 0
	ResultBytes uint32
	EndedMs     int64
}

// StepsExpire is the payload of a STEPS_EXPIRE record.
//
//wire:record
type StepsExpire struct {
	UntilMs int64 // the jobs that finished at or before this time on the delay clock
}

// Type returns TypeStepsExpire.
func (*StepsExpire) Type() Type { return TypeStepsExpire }

// FinishedJobRow is a finished job whose steps can still be listed.
//
//wire:record
type FinishedJobRow struct {
	Job     JobPlace
	EndedMs int64
}

// FinishedStepRow is a step as it was when its job finished.
//
//wire:record
type FinishedStepRow struct {
	Kind     uint8
	State    uint8 // a protocol.StepState
	Ending   uint8
	Flags    uint8
	Bytes    uint32 // an estimate of the size of both records
	NameHash uint64 // of its name, without its key
	Position uint64 // of its STEP record
	Result   uint64 // the position of the outcome of its child, or of the signal that it has read, or 0
	EndedMs  int64
	Child    ChildPlace
	ChildID  MessageID
}

// ChildSharesKey is the Step.Ms of a child that got its parent's order key while their group was not ordered. It needs
// the format ChildSharesKeyFormat.
const (
	ChildSharesKey       = 1
	ChildSharesKeyFormat = 16
)
