package broker

import (
	"cmp"
	"errors"
	"strings"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/dedup"
	"github.com/leasemq/leasemq/journal"
	"github.com/leasemq/leasemq/protocol"
	"github.com/leasemq/leasemq/state"
)

func readSend(l *Loop, o *op, b []byte) error {
	if o.sendRequest == nil {
		o.sendRequest = new(protocol.SendRequest)
	}
	if err := o.sendRequest.Decode(b); err != nil {
		return err
	}
	if err := o.sendRequest.Validate(); err != nil {
		return err
	}
	l.prepareSend(o)
	return nil
}

// worstOfSend is what a SEND needs when all its messages are delayed.
func worstOfSend(b []byte) int {
	return len(b) + protocol.SendCount(b)*(codec.HeaderBytes+codec.DelayedAssignedBytes+codec.Align) + worstSmall
}

func answerSend(dst []byte, o *op) []byte {
	dst = protocol.AppendSendAnswerHead(dst, len(o.results))
	for i := range o.results {
		dst = protocol.AppendSendResult(dst, &o.results[i])
	}
	if o.why.Message != "" && o.conn.features&protocol.FeatureRefusal != 0 {
		dst = protocol.AppendRefusal(dst, o.why.Message)
	}
	return dst
}

// prepareSend does what needs no state: it checks the messages and sums their checksums.
func (l *Loop) prepareSend(o *op) {
	r := o.sendRequest
	o.messages = o.messages[:0]
	var v codec.View
	for _, payload := range r.Messages {
		m := message{Message: journal.Message{Payload: payload}}
		err := v.Parse(payload)
		if err == nil {
			err = v.CheckCompressed()
		}
		switch {
		case err != nil:
			m.status = protocol.Invalid
			if errors.Is(err, codec.ErrTooLarge) {
				m.status = protocol.TooLarge
			}
		case len(v.Body) > l.e.limits.MaxBodyBytes:
			m.status = protocol.TooLarge
		case v.ProducerID != 0 && v.Sequence == 0:
			m.status = protocol.Invalid
		default:
			m.CRC = codec.Checksum(0, payload)
			m.TagHash = codec.TagHash(v.Tag)
			m.order = codec.TagHash(v.OrderKey)
			m.route, m.routed = v.RouteHash()
			m.Sending.Producer, m.Sending.Sequence = v.ProducerID, v.Sequence
			if m.Sending.Keyed = len(v.UniqueKey) > 0; m.Sending.Keyed {
				m.Sending.Key = dedup.Hash(v.UniqueKey)
			}
			if v.Delayed {
				l.prepareDelayed(&m, &v)
			}
		}
		o.messages = append(o.messages, m)
	}
}

// send appends the messages of a SEND. A batch is not atomic: each message has its own result.
func (e *section) send(o *op) {
	r := o.sendRequest
	slot, ok := e.State.Topics.Named(r.Topic)
	switch {
	case strings.HasPrefix(r.Topic, protocol.DeadLetterPrefix):
		o.refuse(protocol.Invalid, 0, "only the broker sends to topics of dead letters")
		return
	case e.draining.Load():
		o.refuse(protocol.Draining, 0, "the broker is stopping")
		return
	case !ok && !o.create:
		o.refuse(protocol.TopicNotFound, 0, "no topic "+r.Topic)
		return
	case !e.diskFor(o.worst, sendReserve):
		o.status, o.why = protocol.StoreFull, e.noSpace("messages", o.worst, sendReserve)
		return
	case !ok:
		var status protocol.Status
		if slot, status, o.why = e.createTopic(o.user, r.Topic, defaultQueues, 0); status != protocol.OK {
			o.status = status
			return
		}
		e.noteFirstUse(o, "topic create", r.Topic, "")
	}
	queues := uint32(e.State.Topics.At(slot).Queues)
	if r.Queue != protocol.AnyQueue && uint32(r.Queue) >= queues {
		o.refuse(protocol.Invalid, uint64(queues-1), noQueue(int(r.Queue), int(queues)))
		return
	}
	keyQueues := cmp.Or(uint32(e.State.Topics.At(slot).KeyQueues), queues)
	e.dispatch.seal()
	e.forgetSequences()
	turn, turned := uint32(0), false
	o.results = o.results[:0]
	for i := range o.messages {
		m := &o.messages[i]
		res := protocol.SendResult{Status: m.status}
		if m.status == protocol.OK && !e.sentBefore(slot, m, &res) {
			if x := e.roomFor(slot, &m.Sending); x.limit != "" {
				if o.why.Message == "" {
					o.why = e.explain(slot, x)
				}
				o.results = append(o.results, protocol.SendResult{Status: protocol.LimitExceeded})
				continue
			}
			switch {
			case r.Queue != protocol.AnyQueue:
				res.Queue = uint16(r.Queue)
			case m.routed:
				res.Queue = uint16(m.route % uint64(keyQueues))
			default:
				if !turned {
					run := &e.topicRun[slot]
					turn, turned = run.turn%queues, true
					run.turn = turn + 1
				}
				res.Queue = uint16(turn)
			}
			if e.store(slot, m, &res); res.Status == protocol.LimitExceeded && o.why.Message == "" {
				o.why = e.explainDelayed(slot)
			}
		}
		o.results = append(o.results, res)
	}
	e.Publish()
}

// store appends a message to the queue that res names, now or for later, and completes res.
func (e *section) store(topicSlot uint32, m *message, res *protocol.SendResult) {
	if m.delayed {
		if dueMs, later := e.delays.Due(m.kind, m.at); later {
			if !e.delayedRoom(topicSlot) {
				*res = protocol.SendResult{Status: protocol.LimitExceeded}
				return
			}
			place := e.appendDelayed(topicSlot, res.Queue, m, dueMs)
			res.MessageID, res.Handle = place.ID, uint64(place.Handle())
			e.stats.sent.Add(1)
			return
		}
	}
	var id codec.MessageID
	res.Offset, id = e.appendMessage(topicSlot, res.Queue, m)
	res.MessageID = id
	e.stats.sent.Add(1)
}

// sentBefore tells whether a message was stored already, or may have been: then res is its result, and it is not
// stored again.
func (e *section) sentBefore(topicSlot uint32, m *message, res *protocol.SendResult) bool {
	s := &m.Sending
	verdict, at := dedup.Fresh, dedup.Place{}
	if s.Producer != 0 {
		verdict, at = e.State.Stored.CheckSequence(s.Producer, s.Sequence)
	}
	if verdict == dedup.Fresh && s.Keyed {
		verdict, at = e.State.Stored.CheckKey(e.State.Topics.At(topicSlot).ID, s.Key, e.StampMs())
	}
	switch verdict {
	case dedup.Fresh:
		return false
	case dedup.Duplicate:
		res.Queue, res.Offset, res.MessageID = at.Queue, at.Offset, at.ID
		if at.Queue&state.PlaceDelayed != 0 {
			res.Queue, res.Offset, res.Handle = at.Queue&^state.PlaceDelayed, 0, at.Offset
		}
		e.stats.duplicateSends.Add(1)
	case dedup.TooOld:
		res.Status = protocol.SeqTooOld
	}
	return true
}
