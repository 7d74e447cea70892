package send

import (
	"cmp"
	"slices"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/protocol"
)

// Child is the message of a child job.
type Child struct {
	Message
	inherited *Message // the same with its parent's priority, for a topic that has priorities; may be nil
	keyed     *Message // the same with its parent's order key and priority; may be nil
}

// MayInheritKey reports whether the child has no order key, and its parent offers one.
func (c *Child) MayInheritKey() bool { return c.keyed != nil }

// WithInheritedKey returns the child with its parent's order key, for its parent's topic. It needs MayInheritKey.
func (c *Child) WithInheritedKey() *Child { return &Child{Message: *c.keyed} }

// ReadChild checks the encoded message of a child job, which may inherit the priority ofParent, and parentsKey unless
// that is empty. It needs no lock.
func (sd *Sender) ReadChild(payload []byte, ofParent protocol.Priority, parentsKey string) (Child, error) {
	var v codec.View
	var m Child
	sd.read(&m.Message, payload, &v)
	switch {
	case m.status == protocol.TooLarge:
		return m, request.Refusal(m.status, uint64(sd.Limits.MaxBodyBytes), "the message of a child is too large")
	case m.status != protocol.OK:
		return m, request.Refusal(m.status, 0, "the message of a child is malformed")
	case v.Delayed || m.Sending.Keyed || m.Sending.Producer != 0:
		return m, request.Refusal(protocol.Invalid, 0, "a child cannot have a delay, a unique key or a sequence number")
	case ofParent != protocol.PriorityNormal && m.priority == protocol.PriorityNormal && len(v.OrderKey) == 0:
		m.inherited = sd.withPriority(&v, ofParent)
	}
	if parentsKey != "" && len(v.OrderKey) == 0 {
		var err error
		m.keyed, err = sd.withOrderKey(cmp.Or(m.inherited, &m.Message), parentsKey)
		return m, err
	}
	return m, nil
}

// withOrderKey returns a valid message with an order key. If the message has a plain key, that still selects its queue,
// because an assigned group may rely on it.
func (sd *Sender) withOrderKey(plain *Message, key string) (*Message, error) {
	var v codec.View
	if err := v.Parse(plain.Payload); err != nil {
		return nil, err
	}
	x := v.Message()
	x.OrderKey = key
	payload, err := x.Append(nil)
	if err != nil {
		return nil, err
	}
	var m Message
	sd.read(&m, payload, &v)
	if plain.routed {
		m.route = plain.route
	}
	return &m, nil
}

// withPriority returns the message v with a priority, or nil if its properties have no room for one.
func (sd *Sender) withPriority(v *codec.View, p protocol.Priority) *Message {
	x := v.Message()
	x.Properties = slices.DeleteFunc(x.Properties, func(p codec.Property) bool { return p.Name == codec.PropertyPriority })
	at := 0
	for at < len(x.Properties) && codec.PropertyRank(x.Properties[at].Name) < codec.PropertyRank(codec.PropertyPriority) {
		at++
	}
	x.Properties = slices.Insert(x.Properties, at, codec.Property{Name: codec.PropertyPriority, Value: p.String()})
	payload, err := x.Append(nil)
	if err != nil {
		return nil
	}
	var m Message
	sd.read(&m, payload, new(codec.View))
	return &m
}

// StoreChild appends the message of a child job to a topic, and creates the topic if the request allows that. It calls
// announce with the message's place directly before it appends the message. The caller has checked the disk.
func (sd *Sender) StoreChild(o *request.Request, topic string, child *Child, announce func(codec.ChildPlace)) error {
	m := &child.Message
	if sd.Stopping() {
		return node.ErrStopping
	}
	slot, ok := sd.State.Topics.Named(topic)
	if !ok {
		forTopic := *o // the entries of one request name different topics, each with its own rights
		if o.Create && !(request.Right{Action: protocol.MayManage, Of: protocol.NamesOfTopics, Name: topic}).HeldBy(o.User) {
			forTopic.Create, forTopic.CreateDenied = false, true
		}
		var err error
		_, refusal := sd.Tx.Write(journal.Need{Bytes: 3 * node.SmallRecordBytes, Extra: true}, func(*journal.Tx) {
			slot, err = sd.createTopic(&forTopic, topic, GivesPriorities(m.Payload))
		})
		if err = cmp.Or(refusal, err); err != nil {
			return err
		}
	}
	x := sd.State.Topics.At(slot)
	if child.inherited != nil && x.LevelQueues() > 0 {
		m = child.inherited
	}
	if m.priorityRefusal(x.LevelQueues(), protocol.AnyQueue) != 0 {
		return request.Refusal(protocol.Invalid, 0, "the priority of a child is unknown, or the topic "+topic+" has no priorities")
	}
	queue := sd.QueueFor(slot, m)
	announce(codec.ChildPlace{Topic: x.ID, Queue: queue, Offset: sd.State.Topics.Queue(sd.State.Topics.QueuesOf(slot)[queue]).Next})
	sd.StoreIn(slot, queue, m)
	sd.Stats.Sent.Add(1)
	return nil
}
