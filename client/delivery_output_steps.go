package client

import (
	"bytes"
	"context"
	"slices"

	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/protocol"
)

// The output of an attempt has that of every saved step once, and none of a failed try:
//
//   - What the function of a step emits is sent at once, and is then saved with the step's value.
//   - A replay emits the saved output in the place of the function.
//   - If a function ends without being saved, the output gets a new revision without its bytes.

// stepOutputs relates the output of an attempt to its steps. reply.mu guards it.
type stepOutputs struct {
	findEmitter func() clienthook.Emitter // for Emit; nil until the attempt uses a step
	// isAnonymous says that the handler cannot name the steps of its output.
	isAnonymous bool

	unsaved []outputSpan    // of the running functions, in the order of the output
	refused map[string]bool // the steps whose output was cut; "" stands for the code outside steps
	unsure  map[string]bool // the running functions that may own output which has no span

	isListed bool
	stored   map[string]protocol.StepOutput // of the saved steps that have output to replay
	order    []string                       // the keys of stored, as the steps were saved

	mayLackSome bool // a saved step does not say whether it had output
	lacksSome   bool
}

// outputSpan is a part of the output that the function of a step has emitted.
type outputSpan struct {
	step       string
	start, end int
}

// note records who has emitted the bytes from start to end. They were refused if the span is empty.
func (s *stepOutputs) note(by clienthook.Emitter, start, end int) {
	for _, step := range by.Candidates {
		s.unsure = including(s.unsure, step)
	}
	switch last := len(s.unsaved) - 1; {
	case start == end:
		s.refused = including(s.refused, by.Step)
	case by.Step == "":
	case last >= 0 && s.unsaved[last].step == by.Step && s.unsaved[last].end == start:
		s.unsaved[last].end = end
	default:
		s.unsaved = append(s.unsaved, outputSpan{by.Step, start, end})
	}
}

func including(set map[string]bool, name string) map[string]bool {
	if set == nil {
		set = map[string]bool{}
	}
	set[name] = true
	return set
}

// isIncomplete reports whether readers must be told that the output is not that of the saved steps. A job that emits
// nothing gives no reason to suspect that. The caller holds r.mu.
func (r *reply) isIncomplete() bool {
	return r.steps.lacksSome || r.steps.mayLackSome && r.produced > 0
}

// noteMissingOutput makes the output incomplete, whatever length the broker has of it.
func (r *reply) noteMissingOutput() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.steps.lacksSome = true
}

// outputOf returns what the running function of a step has emitted. The caller holds r.mu.
func (r *reply) outputOf(step string) protocol.StepOutput {
	s, output := &r.steps, protocol.StepOutput{State: protocol.StepOutputWhole}
	if s.isAnonymous && r.produced > 0 {
		return protocol.StepOutput{}
	}
	for _, span := range s.unsaved {
		if span.step == step {
			output.Data = append(output.Data, r.output[span.start:span.end]...)
		}
	}
	if s.refused[step] || s.unsure[step] {
		output.State = protocol.StepOutputPartial
	}
	return output
}

// keepOutputOf notes that a step is saved. The caller holds r.mu.
func (r *reply) keepOutputOf(step string) {
	s := &r.steps
	s.unsaved = slices.DeleteFunc(s.unsaved, func(span outputSpan) bool { return span.step == step })
	delete(s.unsure, step)
	if s.refused[step] { // the cut is now final
		s.refused[""] = true
		delete(s.refused, step)
	}
}

// dropOutput takes back the output of the running functions that isDropped selects, and reports whether readers must
// learn of that. The caller holds r.mu.
func (r *reply) dropOutput(isDropped func(step string) bool) (hasChanged bool) {
	s := &r.steps
	for step := range s.unsure {
		if isDropped(step) {
			s.lacksSome, hasChanged = true, true
			delete(s.unsure, step)
		}
	}
	wasCut := len(s.refused) > 0
	for step := range s.refused {
		if step != "" && isDropped(step) {
			delete(s.refused, step)
		}
	}
	var output []byte
	copied, kept := 0, s.unsaved[:0]
	for _, span := range s.unsaved {
		if shift := copied - len(output); !isDropped(span.step) {
			kept = append(kept, outputSpan{span.step, span.start - shift, span.end - shift})
			continue
		}
		output, copied = append(output, r.output[copied:span.start]...), span.end
	}
	s.unsaved = kept
	isCut := len(s.refused) > 0
	if copied == 0 && isCut == wasCut {
		return hasChanged
	}
	if !r.reviseOutput(append(output, r.output[copied:]...), isCut) {
		for _, span := range s.unsaved { // their places are those in the new revision
			s.refused = including(s.refused, span.step)
		}
		s.unsaved = nil
	}
	return true
}

// replayOutput emits the stored output of a step, unless that has happened, and reports whether readers must learn of
// something. The caller holds r.mu.
func (r *reply) replayOutput(step string) (hasChanged bool) {
	s := &r.steps
	output, ok := s.stored[step]
	delete(s.stored, step)
	if own := r.outputOf(step); len(own.Data) > 0 && bytes.Equal(own.Data, output.Data) { // a repeated request has saved it
		r.keepOutputOf(step)
		return false
	}
	hasChanged = r.dropOutput(func(other string) bool { return other == step })
	if len(output.Data) > 0 {
		_ = r.appendOutput(clienthook.Emitter{}, output.Data) // readers learn of a cut
	}
	s.lacksSome = s.lacksSome || output.State == protocol.StepOutputPartial
	return hasChanged || ok
}

// changeOutput calls change with the lock of the reply, and has the output sent if it returns true.
func (d *Delivery) changeOutput(change func(*reply) (hasChanged bool)) {
	r := d.ensureReply()
	r.mu.Lock()
	hasChanged := change(r)
	r.mu.Unlock()
	if hasChanged {
		_ = d.publishOutput(r) // the next Emit reports an error
	}
}

// noteStoredOutputs takes in the outputs of listed steps.
func (d *Delivery) noteStoredOutputs(steps []Step, outputs []protocol.StepOutput, areAll bool) {
	d.changeOutput(func(r *reply) bool {
		s, wasIncomplete := &r.steps, r.isIncomplete()
		if areAll && s.isListed {
			return false
		}
		s.isListed = s.isListed || areAll
		for i := range steps {
			switch step := &steps[i]; {
			case step.Kind != StepRun || step.State != StepDone:
			case len(outputs) != len(steps) || outputs[i].State == protocol.StepOutputUnknown:
				s.mayLackSome = true
			case len(outputs[i].Data) > 0 || outputs[i].State == protocol.StepOutputPartial:
				if s.stored == nil {
					s.stored = map[string]protocol.StepOutput{}
				}
				s.stored[step.Name], s.order = outputs[i], append(s.order, step.Name)
			}
		}
		s.leaveRoomForNewOutput()
		return r.isIncomplete() != wasIncomplete
	})
}

// leaveRoomForNewOutput gives up the replay of saved output that is both incomplete and large. It would otherwise use up
// the limit of every further attempt, so that a long chat could never stream again.
func (s *stepOutputs) leaveRoomForNewOutput() {
	numBytes, isPartial := 0, false
	for _, output := range s.stored {
		numBytes += len(output.Data)
		isPartial = isPartial || output.State == protocol.StepOutputPartial
	}
	if isPartial && numBytes > MaxOutputBytes/2 {
		s.stored, s.order, s.lacksSome = nil, nil, true
	}
}

// stepOutputInternals has the operations by which package attempt keeps the output in step with the job's steps.
type stepOutputInternals struct{ d *Delivery }

// FindEmitterWith makes Emit call find to learn which step its caller belongs to.
func (o stepOutputInternals) FindEmitterWith(find func() clienthook.Emitter) {
	o.d.changeOutput(func(r *reply) bool {
		r.steps.findEmitter = find
		return false
	})
}

// Emit is Delivery.Emit for a caller that knows the emitter. isAnonymous says that the handler never names a step.
func (o stepOutputInternals) Emit(by clienthook.Emitter, isAnonymous bool, data []byte) error {
	if isAnonymous {
		o.d.changeOutput(func(r *reply) bool {
			r.steps.isAnonymous = true
			return false
		})
	}
	return o.d.emit(by, data)
}

// NeedsReplay reports whether Replay must be called for a saved step.
func (o stepOutputInternals) NeedsReplay(step string) bool {
	r := o.d.ensureReply()
	r.mu.Lock()
	defer r.mu.Unlock()
	_, ok := r.steps.stored[step]
	return ok
}

// Replay emits the output of a saved step, once.
func (o stepOutputInternals) Replay(step string) {
	o.d.changeOutput(func(r *reply) bool { return r.replayOutput(step) })
}

// Drop takes back what the function of a step has emitted, unless the step is saved.
func (o stepOutputInternals) Drop(step string) {
	o.d.changeOutput(func(r *reply) bool { return r.dropOutput(func(other string) bool { return other == step }) })
}

// Finish takes back the output of all functions that are not saved, and emits that of the saved steps which the attempt
// has not reached. mayBeLast says that no attempt may follow, so that those steps are worth a request.
func (o stepOutputInternals) Finish(ctx context.Context, mayBeLast bool) {
	r := o.d.ensureReply()
	r.mu.Lock()
	isListed := r.steps.isListed
	r.mu.Unlock()
	if !isListed && mayBeLast && o.d.HasSteps {
		_, _, _ = o.d.listSteps(ctx, "") // otherwise the broker tells the readers that output is missing
	}
	o.d.changeOutput(func(r *reply) bool {
		hasChanged := r.dropOutput(func(string) bool { return true })
		for _, step := range r.steps.order {
			hasChanged = r.replayOutput(step) || hasChanged
		}
		return hasChanged
	})
}

// attachOutputs returns the changes with the output of the function whose value they save. limit is the size of the
// largest body.
func (d *Delivery) attachOutputs(changes []stepChange, limit int) []stepChange {
	if len(changes) != 1 || changes[0].Op != protocol.SaveValue {
		return changes
	}
	r, x := d.ensureReply(), changes[0]
	r.mu.Lock()
	defer r.mu.Unlock()
	if x.Output = r.outputOf(x.Name); len(x.Value)+len(x.Output.Data) > limit {
		x.Output = protocol.StepOutput{State: protocol.StepOutputPartial}
	}
	return []stepChange{x}
}

// noteSavedOutputs follows a request that has had the given results.
func (d *Delivery) noteSavedOutputs(changes []stepChange, results []protocol.StepResult) {
	if len(changes) == 1 && changes[0].Op == protocol.SaveValue && results[0].Added {
		d.changeOutput(func(r *reply) bool {
			r.keepOutputOf(changes[0].Name)
			return false
		})
	}
}

// askForSteps sends a STEP. If it saves a value, output is that of its only entry. A broker of 0.12 does not get that.
func (s *Session) askForSteps(
	ctx context.Context, r *protocol.StepRequest, output protocol.StepOutput, a *protocol.StepAnswer,
) error {
	if output.State != protocol.StepOutputUnknown {
		r.Outputs = []protocol.StepOutput{output}
	}
	l := s.client.link
	c := l.newCall(protocol.OpStep, protocol.FlagCreate, 1<<minFrameClass)
	c.frame.b, c.version3Bytes, c.answer = r.Append(c.frame.b), r.Version3Bytes(), a
	owned, err := l.doInTurn(ctx, c)
	if owned {
		l.free(c)
	}
	return err
}
