package broker

import (
	"math"

	"github.com/leasemq/leasemq/protocol"
	"github.com/leasemq/leasemq/scheduler"
)

func readListDelayed(_ *Loop, o *op, b []byte) error {
	r, err := decoded[protocol.ListDelayedRequest](o, b)
	if err != nil {
		return err
	}
	return r.ValidateWith(o.conn.features)
}

// listDelayed lists what is pending of a topic. It goes through the index, so a worker does it.
func (e *section) listDelayed(o *op, r *protocol.ListDelayedRequest) {
	slot, ok := e.State.Topics.Named(r.Topic)
	if !ok {
		o.refuse(protocol.TopicNotFound, 0, "no topic "+r.Topic)
		return
	}
	if !o.beginLookup() {
		return
	}
	id, from := e.State.Topics.At(slot).ID, scheduler.ListPlace{DueMs: int64(min(r.FromMs, math.MaxInt64/2)), Behind: r.Behind}
	code, request, pending := o.code, o.request, e.State.Delayed.OfTopic(id)
	most := int(min(uint64(r.Max), pending)) // who has them all looks no further
	c := o.conn
	paged := c.features&protocol.FeatureListPages != 0
	gate := e.log.Appended()
	e.answerFrom(o, &e.peeks, func() ([]byte, uint64) {
		defer c.peeks.Add(-1)
		rows, next, err := e.delays.List(e.ctx, id, from, most)
		if err != nil {
			return appendError(nil, code, request, protocol.Unreadable, &protocol.ErrorBody{Message: err.Error()}), gate
		}
		a := protocol.ListDelayedAnswer{Pending: pending, Rows: rows}
		if paged && uint64(len(rows)) < pending {
			a.Next = next
		}
		frame := protocol.BeginFrame(nil, protocol.Header{Opcode: code, Flags: protocol.FlagAnswer, RequestID: request})
		frame = a.Append(frame)
		protocol.EndFrame(frame, 0)
		return frame, gate
	})
}
