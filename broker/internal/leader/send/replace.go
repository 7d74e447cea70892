package send

import (
	"cmp"
	"fmt"
	"log/slog"

	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/scheduler"
	"github.com/leasemq/leasemq/protocol"
)

// A replacing message is never a duplicate by its unique key. It takes the key over, and ends the key's message if that
// is still delayed. One DELAYED record does both, so no crash or change of leader can separate the two. If the message
// has no delay, a FIRE record follows at once, so that it enters its queue before any later message.
//
// It needs only the right to send, which also allows a RECALL.

// readReplacing checks an invalid message again, in case only its flag for replacing has made it so.
func (sd *Sender) readReplacing(m *Message, v *codec.View) {
	payload, found := codec.CutReplace(m.Payload)
	if !found {
		return
	}
	*m = Message{}
	sd.read(m, payload, v)
	m.Sending.TakesKey = true
	if m.status == protocol.OK && !m.Sending.Keyed {
		m.status = protocol.Invalid
	}
}

// replace is store for a replacing message. If it returns false, it has changed nothing, and res and o have the refusal.
func (sd *Sender) replace(o *request.Request, topicSlot uint32, readers int, m *Message, res *protocol.SendResult) bool {
	place := codec.DelayedPlace{
		Topic: sd.State.Topics.At(topicSlot).ID, Queue: res.Queue, Kind: m.kind, TagHash: m.TagHash, ByKey: true,
	}
	var later bool
	if place.DueMs, later = sd.Delays.Due(m.kind, m.at); !later {
		place.Kind, place.DueMs = codec.DelayDuration, sd.DelayNowMs()
	}
	oldID, old, hasOld := sd.State.DelayedOfKey(place.Topic, m.Sending.Key)
	if err := sd.admitReplacing(topicSlot, old, hasOld, later); err != nil {
		refuse(o, res, err)
		return false
	}
	if !hasOld && !later {
		m.delayed = false
		return sd.store(topicSlot, readers, m, res)
	}
	place.Replaces, place.From, place.FromSize = old.Number, old.Position, old.Size
	if later {
		sd.storeDelayed(topicSlot, readers, &place, m, res)
	} else if err := sd.storeDue(o, topicSlot, readers, &place, m, res); err != nil {
		refuse(o, res, err)
		return false
	}
	if hasOld {
		sd.OnReplaced(oldID)
	}
	return true
}

// refuse makes err the result of one message of a SEND.
func refuse(o *request.Request, res *protocol.SendResult, err error) {
	status, why := protocol.Refusal(err)
	*res, o.Why.Message = protocol.SendResult{Status: status}, cmp.Or(o.Why.Message, why.Message)
}

// storeDue is like storeDelayed for a message that is due, and makes it ready. After an error it has changed nothing.
func (sd *Sender) storeDue(
	o *request.Request, topicSlot uint32, readers int, place *codec.DelayedPlace, m *Message, res *protocol.SendResult,
) error {
	store := func(tx *journal.Tx) {
		h := sd.Delays.AppendDue(tx, topicSlot, place, &m.Message, m.Order)
		sd.evictor.Expect(h.Position, readers)
		res.MessageID, res.Handle = place.ID, uint64(place.Handle()) // the result that a retry of the send gets
	}
	if o.SpareBytes < scheduler.SingleFireBytes { // the request is nearly as large as a request may be
		_, err := sd.Tx.Write(journal.Need{Bytes: scheduler.SingleFireBytes, Extra: true}, store)
		return err
	}
	o.SpareBytes -= scheduler.SingleFireBytes
	store(sd.Tx)
	return nil
}

// SpareLogBytes returns the log space of the FIRE records that the replacing messages of a SEND may need.
func SpareLogBytes(b []byte) (bytes int) {
	for entry := range protocol.SendEntries(b) {
		if codec.HasReplace(entry) {
			bytes += scheduler.SingleFireBytes
		}
	}
	return bytes
}

// admitReplacing returns why a replacing message is refused, or nil. With hasOld, it would end the message old. later
// says whether it has a delay itself.
func (sd *Sender) admitReplacing(topicSlot uint32, old codec.KeyRecordRow, hasOld, later bool) error {
	switch {
	case hasOld && old.Size == 0:
		return request.Refusal(protocol.Unsupported, 0,
			"the delayed job of this unique key was stored by an older release, and cannot be replaced: cancel it first")
	case !later || old.Pinned:
		return nil
	case !hasOld && !sd.delayedRoom(topicSlot):
		return sd.delayedLimitRefusal(topicSlot)
	}
	held, ok := sd.State.Stored.PinRoom(sd.State.Topics.At(topicSlot).ID)
	if ok {
		return nil
	}
	why := &protocol.RequestError{Status: protocol.LimitExceeded, Message: fmt.Sprintf(
		"the topic has %d delayed jobs that were sent to replace others, which is its share of the broker's memory for them", held)}
	sd.WarnLimit("kept-keys", why, slog.String("topic", sd.State.Topics.Name(topicSlot)))
	return why
}
