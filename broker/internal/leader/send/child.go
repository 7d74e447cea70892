package send

import (
	"cmp"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/journal"
	"github.com/leasemq/leasemq/protocol"
)

// ReadChild checks the encoded message of a child job. It needs no lock.
func (sd *Sender) ReadChild(payload []byte) (Message, error) {
	var v codec.View
	m := sd.read(payload, &v)
	switch {
	case m.status == protocol.TooLarge:
		return m, request.Refusal(m.status, uint64(sd.Limits.MaxBodyBytes), "the message of a child is too large")
	case m.status != protocol.OK:
		return m, request.Refusal(m.status, 0, "the message of a child is malformed")
	case v.Delayed || m.Sending.Keyed || m.Sending.Producer != 0:
		return m, request.Refusal(protocol.Invalid, 0, "a child cannot have a delay, a unique key or a sequence number")
	}
	return m, nil
}

// StoreChild appends the message of a child job to a topic, and creates the topic if the request allows that. It calls
// announce with the message's place directly before it appends the message.
func (sd *Sender) StoreChild(o *request.Request, topic string, m *Message, announce func(codec.ChildPlace)) error {
	if sd.Stopping.Load() {
		return node.ErrStopping
	}
	if err := sd.Tx.Admit(journal.Need{Bytes: o.Reserved, Disk: journal.ForChildren, What: "child jobs"}); err != nil {
		return err
	}
	slot, ok := sd.State.Topics.Named(topic)
	if !ok {
		forTopic := *o // the entries of one request name different topics, each with its own rights
		if o.Create && !(request.Right{Action: protocol.MayManage, Of: protocol.NamesOfTopics, Name: topic}).HeldBy(o.User) {
			forTopic.Create, forTopic.CreateDenied = false, true
		}
		var err error
		_, refusal := sd.Tx.Write(journal.Need{Bytes: 3 * node.SmallRecordBytes, Extra: true}, func(*journal.Tx) {
			slot, err = sd.createTopic(&forTopic, topic, sd.GivesPriorities(m.Payload))
		})
		if err = cmp.Or(refusal, err); err != nil {
			return err
		}
	}
	x := sd.State.Topics.At(slot)
	if m.priorityRefusal(x.LevelQueues(), protocol.AnyQueue) != 0 {
		return request.Refusal(protocol.Invalid, 0, "the priority of a child is unknown, or the topic "+topic+" has no priorities")
	}
	queue := sd.QueueFor(slot, m)
	announce(codec.ChildPlace{Topic: x.ID, Queue: queue, Offset: sd.State.Topics.Queue(sd.State.Topics.QueuesOf(slot)[queue]).Next})
	sd.StoreIn(slot, queue, m)
	sd.Stats.Sent.Add(1)
	return nil
}
