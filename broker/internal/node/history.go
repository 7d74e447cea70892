package node

import (
	"errors"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/history"
	"github.com/leasemq/leasemq/internal/storage/stored"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// History is what the log holds about a group's attempts at a message.
type History struct {
	Attempts   []codec.Attempt // newest first
	Traceback  []byte          // of the newest failure
	Checkpoint []byte
}

// HistoryOf reads the history of a message, and tries again if retention moves it meanwhile. It takes the lock.
func (rd *Reader) HistoryOf(m history.Message) (h History, err error) {
	reader := history.Reader{Log: rd.node.Log}
	for range 3 {
		note := func() (n lease.Note) {
			rd.Lock()
			defer rd.Unlock()
			if slot, ok := rd.State.Leases.Subs.SlotOf(m.Sub); ok {
				n = rd.State.Leases.HistoryAt(slot, m.Queue, m.Offset)
			}
			return n
		}()
		var noCheckpoint error
		h.Attempts, h.Traceback, err = reader.Traced(m, note.Newest, codec.MaxAttempts)
		h.Checkpoint, noCheckpoint = reader.Checkpoint(note.Checkpoint)
		err = errors.Join(err, noCheckpoint)
		if !errors.Is(err, mmaplog.ErrRemoved) {
			break
		}
	}
	if errors.Is(err, mmaplog.ErrRemoved) { // the message is finished, or the log has reached its size limit
		err = nil
	}
	return h, err
}

// MessageRow is what Describer needs to know about a dead letter or another unsettled message.
type MessageRow struct {
	lease.DeadLetter
	Sub    uint32 // id of the subscription
	Name   state.MessageName
	Topic  string
	Entry  consumequeue.Entry // of the copy, if Copied
	Copied bool
	Tag    string // set when the row is described
}

// describe reads the last attempt and the record of a message. ok is false if the message is gone.
func (rd *Reader) describe(reader *history.Reader, x *MessageRow, body bool) (d protocol.DeadLetter, ok bool, err error) {
	d = protocol.DeadLetter{
		Topic: x.Topic, Queue: x.Name.Queue, Offset: x.Offset, Token: x.Token, Attempts: x.Attempts,
		Failures: x.Failures, Expiries: x.Expiries, SessionLosses: x.Losses, Print: x.Note.Print,
	}
	m := history.Message{Sub: x.Sub, Queue: x.Name.Queue, Offset: x.Offset}
	attempts, err := reader.Newest(m, x.Note.Newest, 1)
	if errors.Is(err, mmaplog.ErrRemoved) { // retention has moved the attempt
		var h History
		h, err = rd.HistoryOf(m)
		attempts = h.Attempts
	}
	if err != nil { // the message is still listed, without its attempt
		rd.Logger.Warn("cannot read the attempts of a message",
			"topic", x.Topic, "queue", x.Name.Queue, "offset", x.Offset, "error", err)
	}
	if len(attempts) > 0 {
		a := &attempts[0]
		d.End, d.DiedMs = protocol.AttemptEnd(a.End), uint64(rd.Delay.ShownMs(a.EndedMs))
		d.ConsumerID, d.Error = string(a.Consumer), string(a.Error)
	}
	ok, err = rd.describeMessage(&d, x, body)
	return d, ok, err
}

// describeMessage reads the record of a message, or only its head unless body is set. ok is false if it is gone. Without
// its body, a lost message is described as far as the state knows it, so that it does not hide the others of its list.
func (rd *Reader) describeMessage(d *protocol.DeadLetter, x *MessageRow, body bool) (ok bool, err error) {
	var m stored.Message
	if body {
		m, err = rd.Messages.Record(x.Name, x.Entry)
	} else {
		m, err = rd.Messages.Head(x.Name, x.Entry, codec.HeaderBytes+codec.DelayedAssignedBytes+codec.MaxKeysBytes)
	}
	switch {
	case errors.Is(err, stored.ErrGone):
		return false, nil
	case errors.Is(err, stored.ErrLost) && !body:
		return true, nil
	case err != nil:
		return false, err
	}
	key, _ := codec.Keys(m.Payload())
	x.Entry, x.Tag = m.Entry, string(codec.Tag(m.Payload()))
	d.MessageID, d.Key, d.Bytes, d.BornMs = m.ID(), string(key), m.Header.Length, uint64(rd.Delay.ShownMs(m.Header.Born()))
	if body {
		if d.Record = m.Raw; m.Entry.Flags&delay.QueueEntryFlag != 0 {
			d.Record = m.Raw[codec.Delivered(m.Raw, x.Offset):]
		}
		rd.ShowWallTime(d.Record)
	}
	return true, nil
}

// Describer returns a function that reads the details of a message, with its body if bodies is set. ok is false if the
// message is gone. Neither Describer nor the function needs the lock, and the function must be called without it.
func (rd *Reader) Describer(bodies bool) func(*MessageRow) (d protocol.DeadLetter, ok bool, err error) {
	reader := &history.Reader{Log: rd.node.Log}
	return func(x *MessageRow) (protocol.DeadLetter, bool, error) { return rd.describe(reader, x, bodies) }
}

// RowOf returns the row by which a message of a subscription can be described.
func (rd *Reader) RowOf(sub *lease.Sub, q uint16, d lease.DeadLetter) MessageRow {
	t := rd.State.Topics
	x := MessageRow{DeadLetter: d, Sub: sub.ID, Name: state.MessageName{Topic: sub.Topic, Queue: q, Offset: d.Offset}}
	x.Topic = t.Name(t.SlotOf(sub.Topic))
	x.Entry, x.Copied = t.CopyAt(t.SlotOfQueue(sub.Topic, q), d.Offset)
	return x
}
