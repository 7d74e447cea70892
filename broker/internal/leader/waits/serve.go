package waits

import (
	"errors"
	"fmt"

	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/history"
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
		if _, position := w.id.Birth(); position < ws.Log.First() || w.found.Handle != 0 {
			ws.searchers.Add(w.client, func() { ws.search(w) })
		} else {
			ws.search(w)
		}
	case stepAnswer:
		if err == nil {
			err = ws.complete(w, &d)
		}
		ws.reply(w, &d.WaitAnswer, d.gate, err)
	}
}

// search finds the message of w, and then serves w.
func (ws *Waits) search(w *wait) {
	if !w.client.Gone() {
		found, err := ws.Locate(w.id, w.found, w.client)
		if w.topic == 0 && (err != nil || found.State == protocol.MessageUnknown) {
			if w.topic = ws.topicOfResult(w.id); w.topic != 0 { // a result can outlive its message
				ws.serve(w)
				return
			}
		}
		if err != nil {
			ws.reply(w, nil, ws.Log.Appended(), err)
			return
		}
		if w.topic != 0 && found.Topic != w.topic {
			found.State = protocol.MessageUnknown
		}
		if w.tagSought = w.placeOnly; !w.placeOnly || found.State == protocol.MessageQueued {
			w.found, w.topic, w.located, w.placeOnly = found, found.Topic, true, false
		}
	}
	ws.serve(w)
}

// topicOfResult returns the id of the topic in which a message has a result, or 0. It takes the lock.
func (ws *Waits) topicOfResult(id codec.MessageID) uint32 {
	ws.Lock()
	defer ws.Unlock()
	return ws.State.Leases.TopicOfResult(id, ws.NowMs())
}

// complete adds the result or the last error to d.
func (ws *Waits) complete(w *wait, d *draft) error {
	if d.Ending == protocol.EndingDead {
		h, err := ws.HistoryOf(history.Message{Sub: w.sub, Queue: w.found.Queue, Offset: w.found.Offset})
		if err != nil { // the ending matters more than its error
			ws.Logger.Warn("cannot read the attempts of a message",
				"topic", d.Topic, "queue", w.found.Queue, "offset", w.found.Offset, "error", err)
		}
		if len(h.Attempts) > 0 {
			d.Error = string(h.Attempts[0].Error)
		}
	}
	if d.result == nil {
		return nil
	}
	r, err := ws.readResult(d.result.Position)
	switch {
	case err == nil:
		d.ResultKind, d.Result = protocol.ResultKind(r.Kind), r.Data
		if w.args.Follow && d.State == protocol.JobEnded {
			d.startAttempt(r.Token)
			d.OutputIncomplete = int(d.Offset)+len(d.Output) < int(r.OutputBytes)
		}
	case d.result.Kind == codec.ResultNone:
	case errors.Is(err, mmaplog.ErrRemoved):
		d.ResultKind, d.Result = protocol.ResultLost, []byte("retention has deleted the part of the log that held it")
	default:
		return fmt.Errorf("the job is done, but its result at position %d cannot be read: %w", d.result.Position, err)
	}
	return nil
}

// readResult reads a RESULT record. If the record is damaged, it tries to restore it from another node of the cluster.
func (ws *Waits) readResult(position uint64) (r codec.Result, err error) {
	if r, err = ws.readResultOnce(position); err == nil || errors.Is(err, mmaplog.ErrRemoved) || errors.Is(err, mmaplog.ErrClosed) {
		return r, err
	}
	if ws.Log.Restore(position) != nil {
		return r, err
	}
	return ws.readResultOnce(position)
}

func (ws *Waits) readResultOnce(position uint64) (r codec.Result, err error) {
	var head [codec.HeaderBytes]byte
	if err := ws.Log.ReadAt(head[:], position); err != nil {
		return r, err
	}
	h := codec.ParseHeader(head[:])
	if h.Type != codec.TypeResult || h.Position != position ||
		h.Length > codec.HeaderBytes+codec.ResultFieldBytes+protocol.MaxResultBytes {
		return r, codec.ErrNoRecord
	}
	record := make([]byte, h.Length)
	if err := ws.Log.ReadAt(record, position); err != nil {
		return r, err
	}
	_, _, payload, err := codec.ReadRecord(record)
	if err == nil {
		err = r.Decode(payload)
	}
	return r, err
}

// reply answers w with a, or with err. An error that is not a refusal becomes UNREADABLE.
func (ws *Waits) reply(w *wait, a *protocol.WaitAnswer, gate uint64, err error) {
	var frame []byte
	if err == nil {
		frame = w.AppendAnswer(make([]byte, 0, 256+len(a.Output)+len(a.Result)), protocol.OK, a)
	} else {
		refusal, ok := errors.AsType[*protocol.RequestError](err)
		if !ok {
			refusal = request.Refusal(protocol.Unreadable, 0, err.Error())
		}
		status, why := protocol.Refusal(refusal)
		frame = w.AppendAnswer(nil, status, &why)
	}
	w.conn.open.Add(-1)
	w.client.Reply(w.Call, frame, gate)
}
