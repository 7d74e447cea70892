package waits

import (
	"errors"
	"fmt"
	"slices"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/history"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// The functions in this file run on workers, without the lock, and may wait for the disk.

// serve takes w one step further: it answers w, parks it, or searches for its message.
func (ws *Waits) serve(w *wait) {
	var d draft
	next, err := ws.look(w, &d)
	switch next {
	case stepSearch:
		ws.search(w)
	case stepCheckStart:
		ws.checkStart(w)
		ws.serve(w)
	case stepAnswer:
		if err == nil {
			if err = ws.complete(w, &d); err != nil {
				ws.readFailed(w, err)
				return
			}
		}
		ws.reply(w, &d.WaitAnswer, d.gate, err)
	}
}

// search finds the message of w, and then serves w.
func (ws *Waits) search(w *wait) {
	if w.topic == 0 && ws.OriginIsDeleted(w.id) && ws.findTopicOfResult(w) { // that saves a scan
		ws.serve(w)
		return
	}
	l := &node.Lookup{ID: w.id, Client: w.client, Found: w.found}
	if ws.Locate(l, func() { ws.workers.Add(w.client, func() { ws.searched(w, l) }) }) {
		ws.searched(w, l)
	}
}

// searched serves w with the result of its search.
func (ws *Waits) searched(w *wait, l *node.Lookup) {
	found := l.Found
	switch {
	case w.topic == 0 && (l.Err != nil || found.State == protocol.MessageUnknown) && ws.findTopicOfResult(w):
	case l.Err != nil:
		ws.readFailed(w, l.Err)
		return
	default:
		if found.Trimmed && !w.placeOnly && ws.wasDropped(found.MessageName) {
			found.State = protocol.MessageQueued
		}
		if w.topic != 0 && found.Topic != w.topic {
			found.State = protocol.MessageUnknown
		}
		if w.tagSought = w.placeOnly; !w.placeOnly || found.State == protocol.MessageQueued {
			w.found, w.located, w.placeOnly = found, true, false
		}
		if found.State != protocol.MessageUnknown {
			w.topic = found.Topic
		}
	}
	ws.serve(w)
}

const (
	// retryReadsForMs is longer than a leader whose disk fails needs to pass the lead on.
	retryReadsForMs  = 10_000
	retryReadEveryMs = 1000
)

// readFailed answers w with err, unless the read is worth repeating. Like a slow disk, the repetitions can delay the
// answer beyond the wait's deadline. It takes the lock.
func (ws *Waits) readFailed(w *wait, err error) {
	if _, temporary := errors.AsType[*protocol.TemporaryError](err); temporary && (w.args.AwaitMs > 0 || w.byKey) {
		ws.Hold(func(*journal.Tx) { err = ws.parkForRetry(w, err) })
	}
	if err != nil {
		ws.reply(w, nil, ws.Log.Appended(), err)
	}
}

// parkForRetry parks w and returns nil, or returns the error to answer with. The caller holds the lock.
func (ws *Waits) parkForRetry(w *wait, err error) error {
	nowMs := ws.NowMs()
	if w.retryUntilMs == 0 {
		w.retryUntilMs = nowMs + retryReadsForMs
	}
	switch {
	case ws.Stopping(): // the next leader may be able to read
		return node.ErrStopping
	case w.ended || nowMs >= w.retryUntilMs || w.client.Gone():
		return err
	}
	ws.park(w, keyOfID(w.id), nowMs+retryReadEveryMs)
	return nil
}

// wasDropped reports whether a message was deleted before it was delivered to some group. It takes the lock.
func (ws *Waits) wasDropped(m state.MessageName) bool {
	ws.Lock()
	defer ws.Unlock()
	return slices.ContainsFunc(ws.State.Leases.Subs.OfTopic(m.Topic), func(slot uint32) bool {
		return ws.dropped.has(ws.State.Leases, slot, m.Queue, m.Offset)
	})
}

// findTopicOfResult sets the topic of w if its job has a result, which can outlive the message. It takes the lock.
func (ws *Waits) findTopicOfResult(w *wait) bool {
	ws.Lock()
	defer ws.Unlock()
	w.topic = ws.State.Leases.Results.TopicOf(w.id, w.arrivedMs)
	return w.topic != 0
}

// complete adds the result, or the reason for another ending, to d.
func (ws *Waits) complete(w *wait, d *draft) error {
	if d.Ending == protocol.EndingDead && d.Error == "" {
		ws.addLastAttempt(w, d)
	}
	if d.State == protocol.JobEnded && d.Error == "" {
		d.Error = endingReasons[d.Ending]
	}
	if d.State == protocol.JobSuspended && !w.knowsSteps {
		d.State = protocol.JobRetrying
	} else if d.awaited.Position != 0 {
		d.Progress, _ = ws.StepName(d.awaited)
	}
	if d.result == nil {
		return nil
	}
	r, err := ws.readResult(w, d.result)
	switch {
	case err == nil && r.Token <= d.staleToken:
	case err == nil:
		d.ResultKind, d.Result = protocol.ResultKind(r.Kind), r.Data
		if w.origins {
			d.Origin = r.Origin
		}
		if d.State != protocol.JobEnded {
			break
		}
		d.EndedMs, d.RanMs, d.Consumer = uint64(ws.Delay.ShownMs(r.EndedMs)), r.RanMs, string(r.Consumer)
		if w.args.Follow && d.outputToken != r.Token {
			d.startAttempt(r.Token)
			d.OutputIncomplete = int(d.Offset)+len(d.Output) != int(r.OutputBytes)
		}
	case d.result.Kind == codec.ResultNone:
	case errors.Is(err, mmaplog.ErrRemoved):
		d.ResultKind, d.Result = protocol.ResultLost, []byte("retention has deleted the part of the log that held it")
	default:
		if w.retryUntilMs == 0 {
			ws.Logger.Error("cannot read the result of a job",
				"topic", d.Topic, "group", d.Group, "position", d.result.Position, "error", err)
		}
		err = fmt.Errorf("the job is done, but its result at position %d cannot be read: %w", d.result.Position, err)
		if errors.Is(err, mmaplog.ErrRestorePending) {
			return node.UnreadableNow(ws.Messages.Later(err, "topic", d.Topic, "position", d.result.Position))
		}
		return err
	}
	return nil
}

// addLastAttempt adds the last attempt of a dead job to d, if it was recorded.
func (ws *Waits) addLastAttempt(w *wait, d *draft) {
	h, err := ws.HistoryOf(history.Message{Sub: w.sub, Queue: w.found.Queue, Offset: w.found.Offset})
	if err != nil { // the ending matters more than its error
		ws.Logger.Warn("cannot read the attempts of a message",
			"topic", d.Topic, "queue", w.found.Queue, "offset", w.found.Offset, "error", err)
	}
	if len(h.Attempts) == 0 {
		return
	}
	last := &h.Attempts[0]
	d.Error, d.EndedMs = reasonOfDeath(h.Attempts), uint64(ws.Delay.ShownMs(last.EndedMs))
	if last.End != codec.AttemptTooLate {
		d.RanMs, d.Consumer = last.RanMs, string(last.Consumer)
	}
}

// readResult reads the result of w, and follows it if retention moves it meanwhile. It takes the lock.
func (ws *Waits) readResult(w *wait, kept *codec.KeptResult) (codec.ResultCopy, error) {
	reader := history.Reader{Log: ws.Log}
	for position := kept.Position; ; {
		r, err := reader.Result(position)
		if !errors.Is(err, mmaplog.ErrRemoved) {
			return r, err
		}
		ws.Hold(func(*journal.Tx) {
			if slot, ok := ws.State.Leases.Subs.SlotOf(w.sub); ok {
				if now, ok := ws.State.Leases.Results.Of(slot, w.id, w.arrivedMs); ok && now.SinceMs == kept.SinceMs {
					position = now.Position
				}
			}
		})
		if position == r.From {
			return r, err
		}
	}
}

// reply answers w with a, or with err. An error that is not a refusal becomes UNREADABLE.
func (ws *Waits) reply(w *wait, a *protocol.WaitAnswer, gate uint64, err error) {
	var frame []byte
	if err == nil {
		if !w.details {
			a.OutputCut, a.Holdup, a.EndedMs, a.RanMs, a.Consumer = false, protocol.WaitNoHoldup, 0, 0, ""
		}
		frame = w.AppendAnswer(make([]byte, 0, 256+len(a.Output)+len(a.Result)), protocol.OK, a)
	} else {
		if _, refused := errors.AsType[*protocol.RequestError](err); !refused {
			err = request.Refusal(protocol.Unreadable, 0, err.Error())
		}
		status, why := protocol.Refusal(err)
		frame = w.AppendAnswer(nil, status, &why)
	}
	w.conn.byID.CompareAndDelete(w.ID, w)
	w.conn.open.Add(-1)
	w.client.Reply(w.Call, frame, gate)
}
