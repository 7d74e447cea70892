package node

import (
	"errors"

	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/dedup"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
	"github.com/leasemq/leasemq/scheduler"
	"github.com/leasemq/leasemq/state"
)

// MessageOfKey returns the id of the message that has a unique key in a topic, and a hint for Locate. ok is false if the
// topic does not remember the key.
func (rd *Reader) MessageOfKey(topic uint32, key []byte) (id codec.MessageID, hint FoundMessage, ok bool) {
	verdict, at := rd.State.Stored.CheckKey(topic, dedup.Hash(key), rd.StampMs())
	switch {
	case verdict != dedup.Duplicate:
		return id, hint, false
	case at.Queue&state.PlaceDelayed != 0:
		hint.Handle = codec.DelayHandle(at.Offset)
	default:
		hint.State, hint.MessageName = protocol.MessageQueued, state.MessageName{Topic: topic, Queue: at.Queue, Offset: at.Offset}
	}
	return at.ID, hint, true
}

// Locate searches for a message. hint may have its delay handle, or its place with the state MessageQueued. The search
// gives up when the client disconnects. Locate may wait for the disk, and must be called without the lock.
func (rd *Reader) Locate(id codec.MessageID, hint FoundMessage, client request.Client) (found FoundMessage, err error) {
	if hint.State == protocol.MessageQueued {
		found, err = rd.findAt(hint)
	} else {
		found, err = rd.find(id, hint.Handle, client)
	}
	switch {
	case errors.Is(err, mmaplog.ErrRemoved): // the segment was deleted during the search
		return FoundMessage{}, nil
	case errors.Is(err, scheduler.ErrSearchLimit):
		return found, &protocol.RequestError{Status: protocol.LimitExceeded, Message: err.Error()}
	}
	return found, err
}

// MaySearchLong reports whether Locate may have to scan delayed messages or copies. It must be called without the lock.
func (rd *Reader) MaySearchLong(id codec.MessageID, hint FoundMessage) bool {
	if hint.State == protocol.MessageQueued {
		return false
	}
	_, position := id.Birth()
	if position < rd.Log.First() {
		return true
	}
	if position%codec.Align != 0 || position+codec.HeaderBytes > rd.Log.Appended() {
		return false
	}
	h, err := rd.Log.ReadHeader(position)
	return err == nil && h.Type == codec.TypeDelayed
}
