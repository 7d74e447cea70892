package waits

import (
	"errors"
	"fmt"
	"strings"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/steptable"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// step is what a worker must do after it has looked at a job.
type step uint8

const (
	stepAnswer     step = iota
	stepSearch          // the place or the tag of the message is not known yet
	stepCheckStart      // the job may have missed its start deadline
	stepNone            // the wait is parked or held back, and no longer belongs to the worker
)

// draft is an answer without the parts that must be read from the log.
type draft struct {
	protocol.WaitAnswer
	result  *codec.KeptResult // the record to read, or nil
	awaited steptable.Records // the step whose name must be read, if the job is suspended
	gate    uint64
	// staleToken is the newest token of the job's runs before a reset, if the job has run again since.
	staleToken uint64
	// outputToken is the fencing token of the attempt whose output the reader gets from memory, or 0.
	outputToken uint64
}

// look reads the state of the job of w, and parks w if there is nothing to report yet. It takes the lock.
func (ws *Waits) look(w *wait, d *draft) (step, error) {
	ws.Lock()
	defer ws.Unlock()
	d.gate = ws.Log.Appended()
	switch {
	case w.client.Gone():
		return stepAnswer, nil
	case ws.HasFailed.Load():
		return stepAnswer, journal.ErrFailed
	case w.topic == 0 && w.located: // the search has found neither a message nor a result
		return stepAnswer, nil
	case w.topic == 0:
		w.delayMoves = ws.delayMoves
		return stepSearch, nil
	}
	sub, err := ws.subscription(w, d)
	if err != nil {
		return stepAnswer, err
	}
	nowMs := ws.NowMs()
	var out *output
	if sub != nil {
		out = ws.outputs.byJob[outputKey{sub.ID, w.id}]
		if kept, ok := ws.State.Leases.Results.Of(sub.Slot, w.id, w.arrivedMs); ok {
			d.result = &kept
			w.locateDelivered(kept.Queue, kept.Offset)
		} else if out != nil {
			w.locateDelivered(out.queue, out.offset)
		}
	}
	// This check follows that for a result, because the job may have ended and been deleted during the search.
	if w.located && w.found.State == protocol.MessageUnknown {
		d.WaitAnswer = protocol.WaitAnswer{}
		return stepAnswer, nil
	}
	if !w.located || sub != nil && !w.tagSought && ws.lacksTag(w, d, sub) {
		w.delayMoves = ws.delayMoves
		return stepSearch, nil
	}

	job, wakeMs := keyOfID(w.id), w.deadlineMs
	d.MessageID, d.Token, d.Offset = w.id, w.args.Token, w.args.Offset
	switch {
	case w.found.State == protocol.MessageTakenBack:
		d.State, d.Ending = protocol.JobEnded, protocol.EndingCancelled
		if w.found.Replaced {
			d.Error = replacedReason
		}
	case w.found.State == protocol.MessageDelayed:
		d.State, d.Handle = protocol.JobDelayed, uint64(w.found.Handle)
		wakeMs = min(wakeMs, nowMs+ws.untilDueMs(w))
	case sub == nil:
		ws.describeWithoutGroup(w, d)
		wakeMs = min(wakeMs, nowMs+checkUnreadMs)
	default:
		job = jobKey{sub.ID, w.found.Queue, w.found.Offset}
		ws.describe(w, d, sub, out, nowMs)
	}
	if d.State == protocol.JobReady || d.State == protocol.JobBlocked || d.State == protocol.JobRetrying {
		switch leftMs, limited := w.start.leftMs(ws.Now()); {
		case !w.start.read || limited && leftMs <= 0 && !w.start.checked:
			return stepCheckStart, nil
		case w.start.checked && w.start.missed:
			d.State, d.Ending, d.result = protocol.JobEnded, protocol.EndingDead, nil
			d.Error = attemptReasons[codec.AttemptTooLate]
		case limited && leftMs > 0:
			wakeMs = min(wakeMs, nowMs+leftMs)
		}
	}

	restarted := d.Token != w.args.Token && w.args.Offset > 0
	newlyCut := w.details && d.OutputCut && (!w.args.KnowsCut || d.Token != w.args.Token)
	switch hasNews := d.State == protocol.JobEnded || len(d.Output) > 0 || restarted || newlyCut; {
	case !hasNews && nowMs < w.deadlineMs && ws.Stopping():
		return stepAnswer, node.ErrStopping
	case !hasNews && nowMs < w.deadlineMs:
		w.retryUntilMs = 0 // a later outage of the disk gets its own repetitions
		ws.park(w, job, wakeMs)
		return stepNone, nil
	case (d.result != nil || len(d.Output) > 0) && w.client.Room(1) == 0:
		ws.holdBack(w)
		return stepNone, nil
	case len(d.Output) > 0 && d.State != protocol.JobEnded:
		w.conn.streams.add(&d.WaitAnswer)
	}
	ws.explain(w, d, sub, nowMs)
	return stepAnswer, nil
}

// checkUnreadMs is how often a job is checked while no group reads its topic, because no hook reports its deletion.
const checkUnreadMs = 1000

// describeWithoutGroup fills d with the state of a queued job that the group of w does not read.
func (ws *Waits) describeWithoutGroup(w *wait, d *draft) {
	d.State = protocol.JobReady
	if slot, ok := ws.State.Topics.QueueSlot(w.topic, w.found.Queue); ok && w.found.Offset < ws.State.Topics.Queue(slot).Begin {
		d.State, d.Ending = protocol.JobEnded, protocol.EndingDropped
	}
}

// locateDelivered notes the place of a job that has a result or output, which saves a search of the log.
func (w *wait) locateDelivered(queue uint16, offset uint64) {
	if w.located && w.found.State == protocol.MessageQueued && w.found.Queue == queue && w.found.Offset == offset {
		return
	}
	w.found = node.FoundMessage{State: protocol.MessageQueued}
	w.found.Topic, w.found.Queue, w.found.Offset = w.topic, queue, offset
	w.located, w.placeOnly = true, true
}

// lacksTag reports whether the ending of a job depends on the tag of its message, which w has not read. An earlier
// delivery does not prove that the filter accepts the message, because the group may have a new filter and be reset.
func (ws *Waits) lacksTag(w *wait, d *draft, sub *lease.Sub) bool {
	if !w.placeOnly || len(ws.State.Leases.Filter(sub.Slot)) == 0 {
		return false
	}
	l := ws.State.Leases.Look(sub.Slot, w.found.Queue, w.found.Offset)
	return !l.Known && l.Progress != lease.Parked &&
		(l.Ending == protocol.EndingNone || l.Ending == protocol.EndingDone && d.result == nil)
}

// untilDueMs returns when to search again for a delayed message.
func (ws *Waits) untilDueMs(w *wait) int64 {
	leftMs := ws.DelayMs(w.found.DueMs) - ws.DelayNowMs()
	if leftMs <= 0 { // the delivery is late, perhaps because the disk is full, so back off
		return 1 - leftMs/2
	}
	if w.delayMoves != ws.delayMoves { // the message may have been moved during the search
		return min(leftMs, 1000)
	}
	return leftMs
}

// subscription checks the user's rights, and returns the subscription in which w waits. It returns nil if the group
// does not read the topic yet, or if no group is named and none does. It sets the names in d.
func (ws *Waits) subscription(w *wait, d *draft) (*lease.Sub, error) {
	topicSlot, ok := ws.State.Topics.WithID(w.topic)
	if !ok {
		return nil, request.Refusal(protocol.TopicNotFound, 0, "the topic of the job was deleted")
	}
	d.Topic = ws.State.Topics.Name(topicSlot)
	if err := w.mayLook(protocol.NamesOfTopics, d.Topic, w.args.Topic); err != nil {
		return nil, err
	}
	if w.group == 0 {
		if err := ws.chooseGroup(w, d.Topic); err != nil || w.group == 0 {
			return nil, err
		}
	}
	g, ok := ws.State.Sessions.GroupByID(w.group)
	if !ok {
		return nil, request.Refusal(protocol.GroupNotFound, 0, "the group of the job was deleted")
	}
	d.Group = ws.State.Sessions.GroupName(w.group)
	if err := w.mayLook(protocol.NamesOfGroups, d.Group, w.args.Group); err != nil {
		return nil, err
	}
	if g.Rules.Assigned {
		return nil, request.Refusal(protocol.GroupModeConflict, 0, fmt.Sprintf(
			"the group %s has assigned queues: it does not ack single jobs, so they cannot be waited for", d.Group))
	}
	sub, ok := ws.State.Leases.Find(w.group, w.topic)
	if !ok {
		return nil, nil
	}
	return &sub, nil
}

// chooseGroup sets w.group to the group that the request names, or to the only group that reads the topic.
func (ws *Waits) chooseGroup(w *wait, topic string) error {
	if name := w.args.Group; name != "" {
		if err := w.mayLook(protocol.NamesOfGroups, name, name); err != nil {
			return err
		}
		g, ok := ws.State.Sessions.GroupNamed(name)
		if !ok {
			return request.Refusal(protocol.GroupNotFound, 0, "no group "+name)
		}
		w.group = g.ID
		return nil
	}
	subs := ws.SubsToWaitIn(w.topic)
	if len(subs) == 1 {
		w.group = ws.State.Leases.At(subs[0]).Group
	}
	if len(subs) <= 1 {
		return nil
	}
	const mostNames = 3
	var names []string
	for _, slot := range subs[:min(len(subs), mostNames)] {
		name := ws.State.Sessions.GroupName(ws.State.Leases.At(slot).Group)
		if w.mayLook(protocol.NamesOfGroups, name, name) != nil {
			name = request.HiddenText
		}
		names = append(names, name)
	}
	if len(subs) > mostNames {
		names = append(names, "...")
	}
	return request.Refusal(protocol.Invalid, 0, fmt.Sprintf(
		"name a group, because %d groups read the topic %s: %s", len(subs), topic, strings.Join(names, ", ")))
}

// mayLook returns the refusal of w if its user may not look at a topic or a group. requested is the name in the
// request. If it is empty, the refusal does not reveal the name.
func (w *wait) mayLook(of protocol.NamesOf, name, requested string) error {
	err := w.login.Check(request.Right{Action: protocol.MayLook, Of: of, Name: name})
	if refusal, ok := errors.AsType[*protocol.RequestError](err); ok && refusal.Status == protocol.NotAllowed && requested == "" {
		what := "topic"
		if of == protocol.NamesOfGroups {
			what = "group"
		}
		return request.Refusal(protocol.NotAllowed, 0, `the user lacks the right "look" on the `+what+" of the job")
	}
	return err
}

// describe fills d with the state of a job in a subscription, and with its output, which may be nil.
func (ws *Waits) describe(w *wait, d *draft, sub *lease.Sub, out *output, nowMs int64) {
	l := ws.State.Leases.Look(sub.Slot, w.found.Queue, w.found.Offset)
	d.Attempt, d.Ending = ws.StateInGroup(sub.Slot, &w.found, nowMs, 0).Attempt, l.Ending
	if d.result != nil && !l.Known && l.Ending == protocol.EndingDone &&
		ws.State.Leases.Endings.KeepsAllSince(sub.Slot, d.result.SinceMs) {
		d.Attempt = 1 // StateInGroup cannot tell, because the message's tag and birth were not read
	}
	switch {
	case w.sub != 0 && w.sub != sub.ID: // only a purge replaces a subscription
		d.Ending = protocol.EndingDropped
	case !w.placeOnly:
		d.Ending = ws.EndingInGroup(sub.Slot, &w.found)
	case ws.lacksTag(w, d, sub): // the message was deleted
		d.Ending = protocol.EndingUnknown
	}
	if d.result != nil && (d.Ending == protocol.EndingUnknown || d.Ending == protocol.EndingSkipped) {
		d.Ending = protocol.EndingDone // a reset has forgotten the ack
	}
	if d.Ending == protocol.EndingUnknown && !l.Known && ws.dropped.has(ws.State.Leases, sub.Slot, w.found.Queue, w.found.Offset) {
		d.Ending = protocol.EndingDropped
	}
	resetToken := ws.State.Leases.ResetToken(sub.Slot, w.found.Queue)
	if l.Ending == protocol.EndingDone && d.Ending == protocol.EndingDone && ws.ranAgain(w, sub, &l) || l.Token > resetToken {
		d.staleToken = resetToken
	}
	if out != nil && out.token <= resetToken && (d.staleToken != 0 || l.Ending == protocol.EndingNone || l.Known && l.Token != out.token) {
		out = nil
	}
	if l.Known && d.Ending != protocol.EndingNone && l.SinceMs > ws.ledMs { // the lease clock stops in an outage
		// SinceMs is the time of a tick, which may have preceded the send.
		d.EndedMs = uint64(ws.Delay.ShownMs(max(ws.DelayNowMs()-(nowMs-l.SinceMs), w.found.BornMs)))
	}
	w.sub = sub.ID
	switch {
	case d.Ending != protocol.EndingNone:
		d.State = protocol.JobEnded
	case l.Progress == lease.Leased:
		d.State = protocol.JobLeased
		d.Progress, _ = ws.progress(ws.State.Sessions.SessionAt(l.Holder).ID, l.Token, w.found.Queue, w.found.Offset, nowMs)
	case l.Suspended:
		d.State = protocol.JobSuspended
		d.awaited, _ = ws.State.Steps.Awaited(codec.JobPlace{Sub: sub.ID, Queue: w.found.Queue, Offset: w.found.Offset})
	case ws.State.Leases.WaitsForKey(sub.Slot, w.found.Queue, w.found.Offset):
		d.State = protocol.JobBlocked
	case l.IsRetrying(nowMs):
		d.State = protocol.JobRetrying
	default:
		d.State = protocol.JobReady
	}

	// After a reset, an open job still has its earlier result. Only a request that does not wait gets that.
	if d.Ending != protocol.EndingDone && (d.State == protocol.JobEnded || w.args.AwaitMs > 0) {
		d.result = nil
	}
	if d.Ending == protocol.EndingDone && ws.lostResults.has(ws.State.Leases, sub.Slot, w.found.Queue, w.found.Offset) {
		d.result, d.ResultKind, d.Result = nil, protocol.ResultLost, []byte(unrecordedLoss)
	}
	if !w.args.Follow {
		return
	}
	token, job := l.Token, codec.JobPlace{Sub: sub.ID, Queue: w.found.Queue, Offset: w.found.Offset}
	switch hasEnded := d.State == protocol.JobEnded; {
	case hasEnded && out != nil:
		ws.outputs.dropInherited(out)
	case !hasEnded && ws.State.Steps.OutputBytes(job) > 0:
		token = 0 // the reader keeps its text until the next attempt has sent its own
	}
	d.addOutput(out, token)
	// Only an ack records how much output an attempt had.
	if d.State == protocol.JobEnded && d.Ending != protocol.EndingDone && out == nil && l.Attempts > 0 && l.Token <= ws.outputs.lostToken {
		d.OutputIncomplete = true
	}
}

// ranAgain reports whether a job that looks done was delivered by the subscription's current cursor. If only its result
// has located it, the filter may have skipped it.
func (ws *Waits) ranAgain(w *wait, sub *lease.Sub, l *lease.Look) bool {
	return l.Known || len(ws.State.Leases.Filter(sub.Slot)) == 0 ||
		!w.placeOnly && ws.EndingInGroup(sub.Slot, &w.found) == protocol.EndingDone
}

// addOutput adds the output beyond the reader's place, which is in d. token is the job's latest fencing token, or 0.
func (d *draft) addOutput(out *output, token uint64) {
	if out == nil || out.token < token {
		d.startAttempt(token)
	} else if d.Token != out.stream && !isLater(d.Token, out.token) {
		d.Token, d.Offset = out.stream, 0
	}
	if out == nil || out.stream != d.Token {
		d.OutputIncomplete = d.State == protocol.JobEnded && (d.Offset > 0 || out != nil && out.saved > 0)
		return
	}
	d.outputToken, d.OutputCut = out.token, out.cut
	if int(d.Offset) < len(out.data) {
		d.Output = out.data[d.Offset:] // the bytes never change, so a worker can read them without the lock
	}
	d.OutputIncomplete = d.State == protocol.JobEnded && int(d.Offset)+len(d.Output) != out.wholeLength()
}

// startAttempt moves the reader to the start of an attempt's output, if that attempt is newer than the reader's.
func (d *draft) startAttempt(token uint64) {
	if isLater(token, d.Token) {
		d.Token, d.Offset, d.Output = token, 0, nil
	}
}
