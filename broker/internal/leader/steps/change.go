package steps

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"math"

	"github.com/leasemq/leasemq/broker/internal/leader/send"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/access"
	"github.com/leasemq/leasemq/internal/state/steptable"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// Request is a STEP whose entries were checked and prepared without the lock.
type Request struct {
	protocol.StepRequest
	entries []entry
}

type entry struct {
	*protocol.StepEntry
	kind             protocol.StepKind
	hash, gatherHash uint64
	message          send.Child
	output           protocol.StepOutput
}

// kindOfOp has the kind of the step that each operation concerns.
var kindOfOp = [...]protocol.StepKind{
	protocol.SaveValue: protocol.StepRun, protocol.StartSleep: protocol.StepSleep, protocol.AwaitSignal: protocol.StepWait,
	protocol.SendChild: protocol.StepSend, protocol.BeginGather: protocol.StepGather, protocol.AddChild: protocol.StepChild,
	protocol.AwaitChildren: protocol.StepGather, protocol.CloseChild: protocol.StepChild,
	protocol.SaveFailure: protocol.StepRun, protocol.NoteFailure: protocol.StepRun, protocol.AwaitSignalKeepOpen: protocol.StepWait,
	protocol.RestoreFailures: protocol.StepRun, protocol.ScheduleRetry: protocol.StepRun,
	protocol.AwaitOnly: protocol.StepRun, protocol.AwaitAlso: protocol.StepRun, // or any other kind with the same hash
}

// addingOps has the record of each operation that does not add its step with codec.StepAdd.
var addingOps = [len(kindOfOp)]codec.StepOp{
	protocol.SaveFailure: codec.StepFail, protocol.NoteFailure: codec.StepNote, protocol.AwaitSignalKeepOpen: codec.StepKeepOpen,
}

// Read decodes and checks a STEP from a client with the given features. It needs no lock.
func (ss *Steps) Read(body []byte, features uint64) (*Request, error) {
	r := &Request{}
	if err := r.Decode(body); err != nil {
		return nil, err
	}
	if err := r.Validate(); err != nil {
		return nil, err
	}
	r.entries = make([]entry, len(r.Entries))
	for i := range r.entries {
		x := &r.entries[i]
		x.StepEntry = &r.Entries[i]
		if len(r.Outputs) > 0 {
			x.output = r.Outputs[i]
		}
		x.kind = kindOfOp[x.Op]
		x.hash = steptable.Hash(x.kind, x.Name, x.Key)
		switch {
		case x.kind == protocol.StepChild:
			x.gatherHash = steptable.NameHash(x.Name)
		case x.kind == protocol.StepWait && x.Key == x.Name:
			x.Key = ""
		case x.kind == protocol.StepWait && x.Key != "":
			x.gatherHash = steptable.NameHash(x.Key)
		}
		var err error
		if x.sendsChild() {
			x.message, err = ss.leader.Sender.ReadChild(x.Data, x.inheritedPriority(features), r.inheritedKey(i))
		} else {
			err = ss.checkValue(x.Name, x.Data)
		}
		if err != nil {
			return nil, err
		}
	}
	return r, nil
}

func (x *entry) sendsChild() bool { return x.Op == protocol.SendChild || x.Op == protocol.AddChild }

func (x *entry) awaits() bool {
	return x.kind == protocol.StepSleep || x.kind == protocol.StepWait || x.Op == protocol.AwaitChildren
}

func (x *entry) inheritedPriority(features uint64) protocol.Priority {
	if !hasRecovery(features) || x.Ms >= protocol.PriorityLevels {
		return protocol.PriorityNormal
	}
	return protocol.Priority(x.Ms)
}

// LogBytes returns the most that Change appends for a request body, apart from new topics.
func LogBytes(body []byte) int {
	const (
		countAt = 8
		// An entry appends a STEP, and then a MESSAGE, a DISCARD or a second STEP.
		perEntry = 2 * recordBytes
	)
	entries := 0
	if len(body) >= countAt+4 {
		entries = int(min(binary.LittleEndian.Uint32(body[countAt:]), protocol.MaxStepEntries))
	}
	return len(body) + entries*perEntry + node.SmallRecordBytes
}

// Change decides a STEP. The caller has checked that held is the receipt of the job's current lease.
func (ss *Steps) Change(o *request.Request, r *Request, held *lease.Receipt, backOff BackOff) {
	c := change{Steps: ss, o: o, held: held, backOff: backOff, job: jobOf(held), nowMs: ss.DelayNowMs()}
	if len(r.Outputs) > 0 && o.Version < 3 && o.Refused(errOutputNeedsVersion) {
		return
	}
	if len(r.InheritedKeys) > 0 && o.Version < 3 && o.Refused(errInheritedKeysNeedVersion) {
		return
	}
	answer := protocol.StepAnswer{Results: make([]protocol.StepResult, len(r.entries))}
	ss.EntriesHandled += len(r.entries)
	defer ss.watchEndings()
	for i := range r.entries {
		var err error
		if answer.Results[i], err = c.decide(&r.entries[i]); o.Refused(err) {
			return
		}
	}
	answer.Full = ss.table.Usage(c.job).IsFull()
	o.Reply(&answer)
}

// change is the decision of one STEP.
type change struct {
	*Steps
	o       *request.Request
	held    *lease.Receipt
	job     codec.JobPlace
	nowMs   int64
	backOff BackOff
}

func (c *change) decide(x *entry) (result protocol.StepResult, err error) {
	s, exists := c.table.Find(c.job, x.hash, c.nowMs)
	if x.Op >= protocol.ScheduleRetry && x.Op <= protocol.AwaitAlso {
		return c.decideAwait(x, &s)
	}
	switch exists = exists && !s.IsNote(); {
	case x.Op == protocol.RestoreFailures:
		return protocol.StepResult{State: protocol.StepDone}, c.restoreFailures(x)
	case x.Op == protocol.MarkUncaught:
		if c.table.CanBeUncaught(c.job, x.hash) {
			err = c.mark(codec.StepUncaught, x)
		}
		return protocol.StepResult{State: cmp.Or(s.State, protocol.StepFailed)}, err
	case x.Op == protocol.NoteFailure && (exists || c.table.Usage(c.job).IsFull()):
		return protocol.StepResult{State: cmp.Or(s.State, protocol.StepFailed)}, nil
	case exists && s.Kind != x.kind:
		return result, invalid("step %q is stored as a %s, and cannot become a %s", x.Name, s.Kind, x.kind)
	case !exists && (x.Op == protocol.AwaitChildren || x.Op == protocol.CloseChild):
		return result, invalid("the job has no %s named %q", x.kind, x.Name)
	case !exists && x.kind == protocol.StepChild:
		gather, ok := c.table.Find(c.job, x.gatherHash, c.nowMs)
		if !ok || gather.Kind != protocol.StepGather {
			return result, invalid("the job has no gather named %q", x.Name)
		}
		if gather.State == protocol.StepTimedOut {
			return protocol.StepResult{State: protocol.StepTimedOut}, nil
		}
		fallthrough
	case !exists, x.Op == protocol.BeginGather && s.Reopened && s.Ms != int64(x.Ms):
		if err := c.add(x); err != nil {
			return result, err
		}
		s, _ = c.table.Find(c.job, x.hash, c.nowMs)
	}
	switch {
	case x.Op == protocol.CloseChild && s.State == protocol.StepFailed:
		s.State, err = protocol.StepClosed, c.close(x, &s)
	case !x.awaits():
	case s.IsOverdue(c.nowMs):
		s.State, err = protocol.StepTimedOut, c.timeOut(c.job, c.nowMs)
	case s.MisroutedTopic != 0:
		err = misrouted(c.State.Topics.Name(c.State.Topics.SlotOf(s.MisroutedTopic)))
	case s.State == protocol.StepOpen && !s.Alone:
		err = c.mark(codec.StepAwait, x)
	}
	return protocol.StepResult{State: s.State, Added: !exists, MessageID: s.ChildID}, err
}

func invalid(format string, args ...any) error {
	return request.Refusal(protocol.Invalid, 0, fmt.Sprintf(format, args...))
}

// misrouted refuses the wait for a child in a topic that only other groups read. That is no failure of the child for the
// parent to compensate, because such a group may run it.
func misrouted(topic string) error {
	return invalid("a child is awaited in the group that has its topic's name, but only other groups read the topic %s: "+
		"start a worker in the group %[1]s, and retry this job", topic)
}

// record returns a record about the step of x.
func (c *change) record(op codec.StepOp, x *entry) *codec.Step {
	return &codec.Step{Op: op, Kind: uint8(x.kind), Job: c.job, ID: c.held.ID, Token: c.held.Token, Hash: x.hash, AddedMs: c.nowMs}
}

// admit returns the refusal of the record of x. Steps are stored for as long as jobs are delivered, so that started work
// can finish.
func (c *change) admit(x *entry) error {
	return c.Tx.Admit(journal.Need{Bytes: 2*recordBytes + len(x.Data), Disk: journal.ForState, What: "steps"})
}

func (c *change) mark(op codec.StepOp, x *entry) error {
	err := c.admit(x)
	if err == nil {
		c.Tx.Append(c.record(op, x))
	}
	return err
}

func (c *change) restoreFailures(x *entry) error {
	err := c.admit(x)
	if err == nil {
		rec := c.record(codec.StepRestoreFailures, x)
		rec.Ms = int64(min(x.Ms, math.MaxUint8))
		c.Tx.Append(rec)
	}
	return err
}

func (c *change) add(x *entry) error {
	if err := cmp.Or(c.admit(x), c.checkJobLimits(x)); err != nil {
		return err
	}
	rec := c.record(cmp.Or(addingOps[x.Op], codec.StepAdd), x)
	if x.Op == protocol.NoteFailure { // it is no progress of the lease
		rec.Token = 0
	}
	rec.Name, rec.Key, rec.GatherHash = []byte(x.Name), []byte(x.Key), x.gatherHash
	switch {
	case x.sendsChild():
		return c.addChild(x, rec)
	case x.kind == protocol.StepRun:
		c.addFailureTime(x, rec)
		rec.Value = x.Data
	case x.kind == protocol.StepSleep || x.Ms > 0:
		rec.DeadlineMs = c.nowMs + int64(x.Ms)
	}
	rec.Ms = int64(x.Ms)
	c.appendWithOutput(x, rec)
	c.Stats.StepsAdded.Add(1)
	return nil
}

// checkJobLimits returns the refusal of a new step of a job that has too many.
func (c *change) checkJobLimits(x *entry) error {
	u := c.table.Usage(c.job)
	switch x.kind {
	case protocol.StepChild:
		if u.Children < protocol.MaxJobChildren {
			return nil
		}
		return request.Refusal(protocol.TooLarge, protocol.MaxJobChildren, fmt.Sprintf(
			"the job has awaited %d children, which is the limit: let each child do more, or gather in two levels", u.Children))
	case protocol.StepRun: // its function has run, perhaps beside the one whose value has filled the job
		u.Steps, u.Bytes = u.Steps/2, u.Bytes/2
	}
	if u.IsFull() {
		return request.Refusal(protocol.TooLarge, protocol.MaxJobSteps, protocol.JobIsFull)
	}
	return nil
}

func (c *change) addChild(x *entry, rec *codec.Step) error {
	if err := cmp.Or(c.checkRights(x), c.checkRoom(c.job), c.checkDiskForParent(x)); err != nil {
		return err
	}
	if g, ok := c.State.Sessions.GroupNamed(x.Topic); ok && g.Rules.Assigned && x.kind == protocol.StepChild {
		return invalid("the group %s has assigned queues: it does not ack single jobs, so step %q cannot await one", x.Topic, x.Name)
	}
	if slot, ok := c.State.Topics.Named(x.Topic); ok && x.kind == protocol.StepChild && c.State.OnlyOtherGroupsRead(c.State.Topics.At(slot).ID) {
		return misrouted(x.Topic)
	}
	if err := c.checkOrderKey(x); err != nil {
		return err
	}
	if err := c.admitChild(x); err != nil {
		return err
	}
	if withinMs := codec.StartWithin(x.Data); withinMs != 0 {
		rec.DeadlineMs = c.StampMs() + min(withinMs, protocol.MaxStepMs)
	}
	child, sharesKey := c.passOrderKey(x)
	if sharesKey {
		rec.Ms = codec.ChildSharesKey
	}
	return c.leader.Sender.StoreChild(c.o, x.Topic, child, func(place codec.ChildPlace) {
		rec.Child = place
		c.Tx.Append(rec)
		c.Stats.StepsAdded.Add(1)
	})
}

// admitChild returns the disk's refusal of a child. Children that are smaller than their parent may use the room of
// steps, because the parent frees more than that when it finishes, and perhaps nothing else can free space.
func (c *change) admitChild(x *entry) error {
	need := journal.Need{Bytes: c.o.Reserved, Disk: journal.ForChildren, What: "child jobs"}
	err := c.Tx.Admit(need)
	if err == nil || !c.childrenAreSmall(x) {
		return err
	}
	need.Disk = journal.ForState
	return c.Tx.Admit(need)
}

// childrenAreSmall estimates whether x and its siblings together are smaller than the job's own message.
func (c *change) childrenAreSmall(x *entry) bool {
	usage := c.table.Usage(c.job)
	siblings := usage.Children
	if x.kind == protocol.StepSend { // such children count as steps
		siblings = usage.Steps
	}
	parent, ok := c.ownEntry()
	return ok && int64(siblings+1)*int64(len(x.Data)+recordBytes) <= int64(parent.Size)
}

// checkDiskForParent returns the refusal of a job's first awaited child while new parents have to wait. A job that is
// awaited itself belongs to work that has begun.
func (c *change) checkDiskForParent(x *entry) error {
	if x.kind != protocol.StepChild || !c.DiskHoldsNewParents() || c.table.Usage(c.job).Children > 0 || c.IsAwaited(c.held) {
		return nil
	}
	return request.Refusal(protocol.StoreFull, 0, "the disk is nearly full, so new parents wait until the suspended jobs have finished")
}

// checkRights returns the refusal of a child that the user may not send, or may not wait for.
func (c *change) checkRights(x *entry) error {
	err := checkRight(c.o.User, request.Right{Action: protocol.MaySend, Of: protocol.NamesOfTopics, Name: x.Topic})
	if err != nil || x.kind == protocol.StepSend {
		return err
	}
	return checkRightsToAwait(c.o.User, x.Topic)
}

// checkRightsToAwait returns a refusal unless the user may learn the outcomes of the children in a topic.
func checkRightsToAwait(user *access.User, topic string) error {
	group := request.Right{Action: protocol.MayLook, Of: protocol.NamesOfGroups, Name: topic}
	return cmp.Or(checkRight(user, request.LookAtTopic(topic)), checkRight(user, group))
}

func checkRight(user *access.User, right request.Right) error {
	if right.HeldBy(user) {
		return nil
	}
	return request.Refusal(protocol.NotAllowed, 0, right.LackedBy(user))
}

// checkOrderKey returns the refusal of an awaited child that could wait forever for its key in an ordered group. A job
// that blocks one key while it waits for another can deadlock with a second such job, unless a time-out ends its wait.
func (c *change) checkOrderKey(x *entry) error {
	g, ok := c.State.Sessions.GroupNamed(x.Topic)
	if !ok || !g.Rules.Ordered || x.kind != protocol.StepChild || x.message.Order == 0 {
		return nil
	}
	gather, _ := c.table.Find(c.job, x.gatherHash, c.nowMs)
	for slot, job := range c.ancestry(c.job) {
		switch key := c.State.Leases.OrderedKey(slot, job.Queue, job.Offset); {
		case key == x.message.Order && c.State.Leases.At(slot).Group == g.ID:
			return invalid("a child of step %q would wait forever, because a job that awaits it blocks its order key in the "+
				"ordered group %s: give the child another key or topic", x.Name, x.Topic)
		case key != 0 && gather.Ms == 0:
			return invalid("step %q could deadlock, because a job that blocks one order key would wait for another in the "+
				"ordered group %s: give the step a timeout, or the child no order key", x.Name, x.Topic)
		}
	}
	return nil
}

// close makes the failure of the child s final. A dead child is cancelled first, so that no crash can leave a child that
// an operator could retry after its parent has made up for it.
func (c *change) close(x *entry, s *steptable.Step) error {
	if err := c.admit(x); err != nil {
		return err
	}
	if sub, ok := c.State.OwnSubscription(s.Child.Topic); ok && s.Ending == protocol.EndingDead {
		c.cancel(&sub, []codec.HeldMessage{{Queue: s.Child.Queue, Offset: s.Child.Offset}})
	}
	rec := c.record(codec.StepClose, x)
	rec.Ending, rec.Value = uint8(s.Ending), x.Data
	c.Tx.Append(rec)
	return nil
}

func (ss *Steps) cancel(sub *lease.Sub, messages []codec.HeldMessage) {
	ss.leader.Cancel(sub.Slot, messages, ss.State.Topics.Name(ss.State.Topics.SlotOf(sub.Topic)))
}
