package send

import (
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// Package scheduler makes delayed messages ready, recalls them and reschedules them. A message that is already due when
// it is sent is stored as an ordinary message.

// prepareDelayed validates the delivery time of a message. It needs no lock.
func (sd *Sender) prepareDelayed(m *Message, v *codec.View) {
	kind, valid := sd.Delays.Check(v.Calendar, v.DeliverAt)
	if !valid {
		m.status = protocol.Invalid
		return
	}
	m.delayed, m.kind, m.at = true, kind, int64(v.DeliverAt)
}

// storeDelayed appends a DELAYED record, and completes place and res.
func (sd *Sender) storeDelayed(topicSlot uint32, readers int, place *codec.DelayedPlace, m *Message, res *protocol.SendResult) {
	sd.evictor.Expect(sd.Delays.Append(sd.Tx, topicSlot, place, &m.Message, m.Order).Position, readers)
	res.MessageID, res.Handle = place.ID, uint64(place.Handle())
}

// changeDelayed runs change on a worker, without the lock, because it may wait for the disk.
func (sd *Sender) changeDelayed(o *request.Request, topic string, change func(topic uint32) []protocol.DelayResult) {
	slot, ok := sd.Topic(o, topic)
	if !ok {
		return
	}
	id := sd.State.Topics.At(slot).ID
	o.Client.Defer(o, request.Job{Workers: &sd.RecallWorkers, Unlimited: true, Answer: func() (protocol.Body, error) {
		return &protocol.DelayAnswer{Results: change(id)}, nil
	}})
}

// Recall decides a RECALL.
func (sd *Sender) Recall(o *request.Request, r *protocol.RecallRequest) {
	sd.changeDelayed(o, r.Topic, func(topic uint32) []protocol.DelayResult {
		results := sd.Delays.Recall(sd.Ctx, topic, r.Entries)
		sd.reportMoved(results, func(i int) codec.MessageID { return r.Entries[i].MessageID })
		return results
	})
}

// Reschedule decides a RESCHEDULE.
func (sd *Sender) Reschedule(o *request.Request, r *protocol.RescheduleRequest) {
	sd.changeDelayed(o, r.Topic, func(topic uint32) []protocol.DelayResult {
		results := sd.Delays.Reschedule(sd.Ctx, topic, r.Entries)
		sd.reportMoved(results, func(i int) codec.MessageID { return r.Entries[i].MessageID })
		return results
	})
}

// reportMoved calls OnDelayedMoved for each entry of a RECALL or RESCHEDULE that has succeeded. It takes the lock.
func (sd *Sender) reportMoved(results []protocol.DelayResult, idOf func(entry int) codec.MessageID) {
	sd.Lock()
	defer sd.Unlock()
	for i := range results {
		if results[i].Status == protocol.OK {
			sd.OnDelayedMoved(idOf(i))
		}
	}
}
