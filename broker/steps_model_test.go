package broker

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// stepModel is a second implementation of the rules of steps, for one queue and one group. It stores states where the
// broker derives them, and finds consequences by scanning everything until nothing changes.
type stepModel struct {
	jobs  []*stepJob // by offset
	nowMs int64
}

type stepJob struct {
	id      [16]byte
	state   string // ready, leased, suspended, dead or finished
	receipt []byte
	steps   []*modelStep
	awaited *modelStep
}

type modelStep struct {
	kind               protocol.StepKind
	name, key          string
	value              string
	ms, deadlineMs     int64
	final              protocol.StepState // 0 while a state can still change
	child              *stepJob
	signal             *modelStep // that a wait has read
	keepOpen, uncaught bool
	corrected          bool // the signal of this wait has replaced a mistyped one
}

func (j *stepJob) remove(isRemoved func(*modelStep) bool) {
	var earlierWait *modelStep
	for _, s := range j.steps {
		if isRemoved(s) && s == j.awaited {
			j.awaited = earlierWait
		} else if !isRemoved(s) && (s.kind == protocol.StepSleep || s.kind == protocol.StepWait || s.kind == protocol.StepGather) {
			earlierWait = s
		}
	}
	j.steps = slices.DeleteFunc(slices.Clone(j.steps), isRemoved)
}

func (j *stepJob) clearUncaught() {
	for _, s := range j.steps {
		s.uncaught, s.corrected = false, false
	}
}

// newestWait returns the last wait for the signals with a name, or an empty step.
func (j *stepJob) newestWait(name string) *modelStep {
	for _, s := range slices.Backward(j.steps) {
		if s.kind == protocol.StepWait && cmp.Or(s.key, s.name) == name {
			return s
		}
	}
	return new(modelStep)
}

// readSignals gives each open wait the oldest unread signal of its name.
func (j *stepJob) readSignals() {
	for _, wait := range j.steps {
		for _, s := range j.steps {
			if wait.kind == protocol.StepWait && wait.final == 0 && wait.signal == nil && s.kind == protocol.StepSignal &&
				s.name == cmp.Or(wait.key, wait.name) && !slices.ContainsFunc(j.steps, func(w *modelStep) bool { return w.signal == s }) {
				wait.signal = s
			}
		}
	}
}

func (j *stepJob) find(name, key string, kinds ...protocol.StepKind) *modelStep {
	for _, s := range j.steps {
		if s.name == name && s.key == key && slices.Contains(kinds, s.kind) {
			return s
		}
	}
	return nil
}

// pending returns the children that j awaits in the step with a name, or in any step, and that have no outcome.
func (j *stepJob) pending(name string) (list []*modelStep) {
	for _, s := range j.steps {
		if s.kind == protocol.StepChild && s.final == 0 && (name == "" || s.name == name) {
			list = append(list, s)
		}
	}
	return list
}

func (j *stepJob) isOpen() bool { return j.state != "dead" && j.state != "finished" }

func (m *stepModel) isOverdue(s *modelStep) bool { return s.deadlineMs != 0 && s.deadlineMs <= m.nowMs }

func (m *stepModel) stateOf(j *stepJob, s *modelStep) protocol.StepState {
	switch {
	case s.final != 0:
		return s.final
	case s.kind == protocol.StepSleep && !m.isOverdue(s), s.kind == protocol.StepChild && s.child.isOpen(),
		s.kind == protocol.StepWait && s.signal == nil:
		return protocol.StepOpen
	case s.kind == protocol.StepChild:
		return protocol.StepFailed
	case s.kind == protocol.StepGather:
		for _, state := range []protocol.StepState{protocol.StepOpen, protocol.StepFailed, protocol.StepClosed} {
			if slices.ContainsFunc(j.steps, func(c *modelStep) bool {
				return c.kind == protocol.StepChild && c.name == s.name && m.stateOf(j, c) == state
			}) {
				return state
			}
		}
	}
	return protocol.StepDone
}

// finish ends a job, and with it the children that it awaits.
func (m *stepModel) finish(j *stepJob) {
	children := j.pending("")
	j.state, j.steps, j.awaited = "finished", nil, nil
	for _, s := range children {
		m.finish(s.child)
	}
}

func (m *stepModel) ack(j *stepJob, result string) {
	for _, parent := range m.jobs {
		for _, s := range parent.pending("") {
			if s.child == j {
				s.final, s.value = protocol.StepDone, result
			}
		}
	}
	m.finish(j)
}

func (m *stepModel) retry(j *stepJob) {
	j.state = "ready"
	for _, s := range j.steps {
		switch {
		case s.kind == protocol.StepRun && (s.uncaught || s.final == protocol.StepFailed),
			s.uncaught && s.final == protocol.StepTimedOut && s.kind == protocol.StepWait:
			j.remove(func(x *modelStep) bool { return x == s })
		case s.uncaught && s.final == protocol.StepTimedOut:
			s.final, s.deadlineMs = 0, 0
			j.remove(func(c *modelStep) bool { return c.kind == protocol.StepChild && c.final != protocol.StepDone })
		case s.kind == protocol.StepGather && s.deadlineMs != 0:
			s.deadlineMs = m.nowMs + s.ms
		}
	}
	j.clearUncaught()
	j.readSignals()
	for _, s := range j.pending("") {
		if s.child.state == "dead" {
			m.retry(s.child)
		}
	}
}

// rewind forgets the steps of a job from first on. A job has only one gather.
func (m *stepModel) rewind(j *stepJob, first *modelStep) {
	later := j.steps[slices.Index(j.steps, first):]
	forgetsChildren := slices.Contains(later, j.find("g", "", protocol.StepGather))
	for _, c := range j.pending("") {
		if forgetsChildren {
			m.finish(c.child)
		}
	}
	j.remove(func(s *modelStep) bool {
		switch s.kind {
		case protocol.StepChild:
			return forgetsChildren
		case protocol.StepSignal:
			return slices.ContainsFunc(later, func(w *modelStep) bool { return w.signal == s })
		}
		return s.kind != protocol.StepRewind && slices.Contains(later, s)
	})
	j.steps = append(j.steps, &modelStep{kind: protocol.StepRewind, name: first.name})
}

// timeOut ends the overdue waits of a job, and the overdue gathers of an open one.
func (m *stepModel) timeOut(j *stepJob) {
	for _, s := range j.steps {
		if !m.isOverdue(s) || m.stateOf(j, s) != protocol.StepOpen || s.kind == protocol.StepGather && !j.isOpen() {
			continue
		}
		s.final = protocol.StepTimedOut
		for _, c := range j.pending(s.name) {
			if c.final = protocol.StepTimedOut; c.child.state == "dead" {
				c.final, c.value = protocol.StepClosed, "no"
			}
			m.finish(c.child)
		}
	}
}

// resume saves time-outs, and makes the suspended jobs ready that have nothing to wait for.
func (m *stepModel) resume() {
	for _, j := range m.jobs {
		if j.isOpen() {
			m.timeOut(j)
		}
	}
	for _, j := range m.jobs {
		if s := j.awaited; j.state == "suspended" && (s == nil || m.isOverdue(s) || m.stateOf(j, s) != protocol.StepOpen) {
			j.state = "ready"
		}
	}
}

var modelKinds = map[protocol.StepOp]protocol.StepKind{
	protocol.SaveValue: protocol.StepRun, protocol.StartSleep: protocol.StepSleep, protocol.AwaitSignal: protocol.StepWait,
	protocol.SendChild: protocol.StepSend, protocol.BeginGather: protocol.StepGather, protocol.AddChild: protocol.StepChild,
	protocol.AwaitChildren: protocol.StepGather, protocol.CloseChild: protocol.StepChild,
	protocol.SaveFailure: protocol.StepRun, protocol.NoteFailure: protocol.StepRun, protocol.AwaitSignalKeepOpen: protocol.StepWait,
}

// change returns the state of a step after an entry of STEP, or 0 if the entry is invalid.
func (m *stepModel) change(j *stepJob, x protocol.StepEntry) protocol.StepState {
	kind := modelKinds[x.Op]
	s, gather := j.find(x.Name, x.Key, kind), j.find(x.Name, "", protocol.StepGather)
	switch {
	case s != nil && x.Op == protocol.BeginGather && s.ms != 0 && s.deadlineMs == 0:
		s.ms = int64(x.Ms)
	case s != nil && (s.final != protocol.StepFailed || x.Op == protocol.NoteFailure):
	case x.Op == protocol.AwaitChildren, x.Op == protocol.CloseChild, x.Op == protocol.AddChild && gather == nil:
		return 0
	case x.Op == protocol.AddChild && gather.final != 0:
		return protocol.StepTimedOut
	default:
		if j.remove(func(note *modelStep) bool { return note == s }); x.Op != protocol.NoteFailure {
			j.clearUncaught()
		}
		if x.Op == protocol.AddChild && gather.ms != 0 && gather.deadlineMs == 0 {
			gather.deadlineMs = m.nowMs + gather.ms
		}
		s = &modelStep{kind: kind, name: x.Name, key: x.Key, ms: int64(x.Ms), keepOpen: x.Op == protocol.AwaitSignalKeepOpen}
		j.steps = append(j.steps, s)
		switch kind {
		case protocol.StepRun:
			s.value = string(x.Data)
			s.final = map[protocol.StepOp]protocol.StepState{protocol.SaveFailure: protocol.StepClosed, protocol.NoteFailure: protocol.StepFailed}[x.Op]
		case protocol.StepSend, protocol.StepChild:
			s.child = &stepJob{state: "ready"}
			m.jobs = append(m.jobs, s.child)
		case protocol.StepSleep, protocol.StepWait:
			j.awaited = s
			fallthrough
		default:
			if x.Ms != 0 {
				s.deadlineMs = m.nowMs + s.ms
			}
		}
	}
	j.readSignals()
	awaits := kind == protocol.StepSleep || kind == protocol.StepWait || x.Op == protocol.AwaitChildren
	switch state := m.stateOf(j, s); {
	case x.Op == protocol.CloseChild && state == protocol.StepFailed:
		s.final, s.value = protocol.StepClosed, string(x.Data)
		m.finish(s.child)
	case awaits && state == protocol.StepOpen:
		j.awaited = s
	}
	return m.stateOf(j, s)
}

func (m *stepModel) signal(j *stepJob, name, key, value string) protocol.SignalOutcome {
	m.timeOut(j)
	switch wait, same := j.newestWait(name), j.find(name, key, protocol.StepSignal); {
	case j.state == "finished":
		return protocol.SignalEnded
	case j.state == "dead" && (wait.uncaught || wait.corrected) && same != nil && same == wait.signal:
		same.value, wait.uncaught, wait.corrected = value, false, true
		return protocol.SignalStored
	case j.state == "dead" && wait.uncaught && wait.signal != nil && same == nil && key == "":
		j.remove(func(s *modelStep) bool { return s == wait.signal })
		wait.signal, wait.uncaught = nil, false
		j.readSignals()
		wait.corrected = wait.signal == nil
	case same != nil:
		return protocol.SignalDuplicate
	case wait.final != 0 && !wait.keepOpen:
		return protocol.SignalTooLate
	}
	j.steps = append(j.steps, &modelStep{kind: protocol.StepSignal, name: name, key: key, value: value})
	j.readSignals()
	return protocol.SignalStored
}

// stepLockstep gives one random history to a broker and to the model.
type stepLockstep struct {
	*stepRig
	m     stepModel
	rnd   *rand.Rand
	trace []string
	seen  map[string]bool // the kinds and states of steps that have occurred
}

// TestStepsInLockstep compares every answer and every state, through restarts, snapshots and retention.
func TestStepsInLockstep(t *testing.T) {
	t.Parallel()
	seen, first := map[string]bool{}, cmp.Or(*seedFlag, testsize.Seed())
	runs := testsize.Choose(1, 2, 300)
	for seed := first; seed < first+uint64(runs); seed++ {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			d := &stepLockstep{stepRig: newRecoveryRig(t, nil), rnd: rand.New(rand.NewPCG(seed, 5)), seen: seen}
			d.take() // subscribes
			for range 400 {
				d.m.nowMs = d.clock.Wall().UnixMilli()
				d.act()
				d.m.nowMs = d.clock.Wall().UnixMilli()
				d.m.resume()
				d.compare()
			}
			for _, j := range d.m.jobs {
				d.cancel(j)
			}
			if d.advance(2 * time.Second); !d.e.node.State.Steps.IsEmpty() {
				d.fail("%d steps remain after all jobs have ended", d.c.stat("steps"))
			}
		})
	}
	for _, want := range []string{
		"child closed", "child timed_out", "child done", "gather failed", "wait timed_out", "wait done", "sleep done", "run closed", "rewind done",
	} {
		if !seen[want] && runs >= 100 {
			t.Errorf("no history had a step %q", want)
		}
	}
}

func (d *stepLockstep) fail(format string, args ...any) {
	d.t.Helper()
	d.t.Fatalf("%s\nafter:\n%s", fmt.Sprintf(format, args...), strings.Join(d.trace[max(len(d.trace)-*traceFlag, 0):], "\n"))
}

// pick returns a random job in one of the states, or nil.
func (d *stepLockstep) pick(action string, states ...string) *stepJob {
	jobs := slices.DeleteFunc(slices.Clone(d.m.jobs), func(j *stepJob) bool { return !slices.Contains(states, j.state) })
	if len(jobs) == 0 {
		return nil
	}
	j := one(d.rnd, jobs...)
	d.trace = append(d.trace, fmt.Sprint(action, " ", slices.Index(d.m.jobs, j)))
	return j
}

func (d *stepLockstep) act() {
	unfinished := []string{"ready", "leased", "suspended", "dead"}
	switch n := d.rnd.IntN(100); {
	case n < 50:
		if j := d.pick("handle", "leased"); j != nil {
			d.handle(j)
		} else {
			d.m.jobs = append(d.m.jobs, &stepJob{state: "ready", id: d.c.sendBodies("t", "root")[0].MessageID})
		}
	case n < 70:
		d.pop()
	case n < 77:
		if j := d.pick("signal", unfinished...); j != nil {
			r, a := protocol.SignalRequest{MessageID: j.id, Name: one(d.rnd, "wait0", "wait1", "run0"), Value: fmt.Append(nil, n)}, protocol.SignalAnswer{}
			r.Key = one(d.rnd, "", "", "a", "b")
			if d.c.ok(protocol.OpSignal, 0, &r, &a); a.Outcome != d.m.signal(j, r.Name, r.Key, string(r.Value)) {
				d.fail("the signal %s has the outcome %d", r.Name, a.Outcome)
			}
		}
	case n < 85:
		if j := d.pick("retry", "dead"); j != nil {
			d.retry(j)
		}
	case n < 88:
		if j := d.pick("cancel", unfinished...); j != nil {
			d.cancel(j)
		}
	default:
		d.disturb(n)
	}
}

// namedSteps returns the steps that a worker or an operator can name.
func (j *stepJob) namedSteps() []*modelStep {
	return slices.DeleteFunc(slices.Clone(j.steps), func(s *modelStep) bool { return s.kind >= protocol.StepChild })
}

func (d *stepLockstep) retry(j *stepJob) {
	offset := uint64(slices.Index(d.m.jobs, j))
	if steps := j.namedSteps(); len(steps) > 0 && d.rnd.IntN(3) == 0 {
		first := one(d.rnd, steps...)
		d.trace = append(d.trace, "  from "+first.name)
		d.c.ok(protocol.OpResumeJob, 0, &protocol.ResumeJobRequest{Group: "t", Topic: "t", Offset: offset, MessageID: j.id, FromStep: first.name}, nil)
		d.m.rewind(j, first)
	} else {
		ref := protocol.DeadRef{Offset: offset, Token: d.look(offset).Token}
		d.c.ok(protocol.OpRetryDead, 0, &protocol.DeadRequest{Group: "t", Topic: "t", Entries: []protocol.DeadRef{ref}}, nil)
	}
	d.m.retry(j)
}

// markUncaught asks for marks on random steps, of which only those get one that can have killed the job.
func (d *stepLockstep) markUncaught(j *stepJob) {
	steps := slices.DeleteFunc(j.namedSteps(), func(s *modelStep) bool { return s.final == protocol.StepFailed })
	for i, s := range steps {
		if d.rnd.IntN(3) > 0 {
			d.trace = append(d.trace, "  uncaught "+s.name)
			d.c.step(d.session, j.receipt, protocol.StepEntry{Op: protocol.MarkUncaught, Name: s.name})
			s.uncaught = s.final == protocol.StepClosed && i == len(steps)-1 ||
				d.m.stateOf(j, s) != protocol.StepOpen && (s.kind == protocol.StepGather || s == j.newestWait(cmp.Or(s.key, s.name)))
		}
	}
}

func (d *stepLockstep) cancel(j *stepJob) {
	if j.state != "finished" {
		d.c.ok(protocol.OpCancel, 0, &protocol.CancelRequest{MessageID: j.id}, nil)
		d.m.finish(j)
	}
}

// disturb lets time pass or restarts the broker. Time passes in whole seconds, and deadlines lie between those.
func (d *stepLockstep) disturb(n int) {
	d.trace = append(d.trace, fmt.Sprint("disturbance ", n))
	switch n {
	case 97:
		d.cover()
		fallthrough
	case 98:
		d.restart()
		d.connect()
		d.e.Tick() // a crash can set the lease clock back, so sweeps must end the sleeps, and fall on whole seconds
		d.advance(time.Second)
	case 99:
		d.live(5)
	default:
		d.advance(time.Second)
	}
	d.c.ok(protocol.OpHeartbeat, 0, &protocol.HeartbeatRequest{Session: d.session}, nil)
}

func (d *stepLockstep) pop() {
	d.trace = append(d.trace, "pop")
	for _, row := range d.take() {
		var r lease.Receipt
		d.e.node.Key.Parse(row.Receipt, &r)
		j := d.m.jobs[r.Offset]
		hasSteps := slices.ContainsFunc(j.steps, func(s *modelStep) bool { return s.kind != protocol.StepSignal })
		if j.state != "ready" || hasSteps != (row.Steps&protocol.JobHasSteps != 0) || row.Attempt != 1 {
			d.fail("job %d is %s, and was delivered with %+v", r.Offset, j.state, row)
		}
		j.state, j.receipt = "leased", row.Receipt
	}
}

func (d *stepLockstep) handle(j *stepJob) {
	n, ms := fmt.Sprint(d.rnd.IntN(2)), one[uint64](d.rnd, 0, 1500, 4500)
	key, child := one(d.rnd, "a", "b", "c"), encoded(d.t, "child")
	switch choice := d.rnd.IntN(20); choice {
	case 16:
		d.change(j, protocol.StepEntry{Op: one(d.rnd, protocol.SaveFailure, protocol.NoteFailure), Name: "run" + n})
	case 17, 18:
		d.change(j, protocol.StepEntry{Op: one(d.rnd, protocol.AwaitSignal, protocol.AwaitSignalKeepOpen), Name: "turn " + key, Key: "wait0", Ms: ms})
	case 0:
		d.change(j, save("run"+n, key), protocol.StepEntry{Op: protocol.SendChild, Name: "send" + n, Topic: "t", Data: child})
	case 1:
		d.change(j, protocol.StepEntry{Op: protocol.StartSleep, Name: "sleep" + n, Ms: ms + 200})
	case 2, 3:
		d.change(j, protocol.StepEntry{Op: protocol.AwaitSignal, Name: "wait" + n, Ms: ms})
	case 4, 5, 6, 7:
		d.change(j, protocol.StepEntry{Op: protocol.BeginGather, Name: "g", Ms: ms},
			protocol.StepEntry{Op: protocol.AddChild, Name: "g", Key: key, Topic: "t", Data: child}, protocol.StepEntry{Op: protocol.AwaitChildren, Name: "g"})
	case 8, 9:
		d.change(j, protocol.StepEntry{Op: protocol.CloseChild, Name: "g", Key: key, Data: []byte("why")})
		return
	case 10:
		d.c.ack(d.session, j.receipt)
		d.m.ack(j, "")
	case 11, 12:
		d.c.finishWith(d.session, j.receipt, key)
		d.m.ack(j, key)
	default:
		d.markUncaught(j)
		d.end(j.receipt, protocol.CauseReject)
		j.state = "dead"
	}
	if j.state == "leased" && d.rnd.IntN(3) > 0 {
		d.end(j.receipt, protocol.CauseSuspended)
		j.state = "suspended"
	}
	d.trace = append(d.trace, "  it is "+j.state)
}

func (d *stepLockstep) change(j *stepJob, entries ...protocol.StepEntry) {
	for _, x := range entries {
		d.trace = append(d.trace, fmt.Sprintf("  op %d %s/%s %d ms", x.Op, x.Name, x.Key, x.Ms))
		want, got := d.m.change(j, x), protocol.StepAnswer{Results: make([]protocol.StepResult, 1)}
		a := d.c.call(protocol.OpStep, 0, &protocol.StepRequest{Session: d.session, Receipt: j.receipt, Entries: []protocol.StepEntry{x}})
		if a.Status != protocol.Invalid && got.Decode(a.body) != nil || got.Results[0].State != want {
			d.fail("the answer is %s %+v, want the state %s", a.Status, got, want)
		}
		if result := got.Results[0]; result.Added && result.MessageID != [16]byte{} {
			d.m.jobs[len(d.m.jobs)-1].id = result.MessageID
		}
		d.m.resume()
	}
}

func (d *stepLockstep) look(offset uint64) (l lease.Look) {
	d.e.node.Hold(func(tx *journal.Tx) { l = tx.State.Leases.Look(tx.State.Leases.Subs.All()[0], 0, offset) })
	return l
}

func (d *stepLockstep) compare() {
	for offset, j := range d.m.jobs {
		l, state := d.look(uint64(offset)), "finished"
		switch {
		case l.Suspended:
			state = "suspended"
		case l.Progress == lease.Leased:
			state = "leased"
		case l.Progress == lease.Dead:
			state = "dead"
		case l.IsOpen():
			state = "ready"
		}
		if state != j.state {
			d.fail("job %d is %s, want %s", offset, state, j.state)
		}
		if len(j.steps) == 0 || d.rnd.IntN(4) > 0 {
			continue
		}
		var want []string
		for _, s := range j.steps {
			d.seen[fmt.Sprint(s.kind, " ", d.m.stateOf(j, s))] = true
			want = append(want, fmt.Sprintf("%s %s/%s %s %s", s.kind, s.name, s.key, d.m.stateOf(j, s), cmp.Or(s.signal, s).value))
		}
		if got := d.list(uint64(offset)); !slices.Equal(got, want) {
			d.fail("job %d has the steps\n%q, want\n%q", offset, got, want)
		}
	}
}
