package protocol

import "cmp"

// CancelRequest cancels a message in one group, or in all groups that read its topic, so that it is never delivered
// again. A consumer that holds the message gets a Cancelled push.
//
//wire:layout "CANCEL request" snake_case Group:name MessageID Handle Topic:name UniqueKey
type CancelRequest struct {
	Group string // empty for all groups

	// These fields identify the message, as in FindMessageRequest. Topic may accompany MessageID,
	// and a message of another topic is then unknown.
	MessageID [16]byte
	Handle    uint64
	Topic     string
	UniqueKey []byte
}

// Find returns the request that looks up the same message.
func (m *CancelRequest) Find() *FindMessageRequest {
	r := &FindMessageRequest{MessageID: m.MessageID, Handle: m.Handle, UniqueKey: m.UniqueKey}
	if len(m.UniqueKey) > 0 {
		r.Topic = m.Topic
	}
	return r
}

// CancelledIn is the outcome of a CANCEL in one group.
//
//wire:layout Was Cancelled Group:name
type CancelledIn struct {
	Group     string
	Was       GroupState // the state when the request arrived
	Cancelled bool       // false if the message was already finished
}

// CancelAnswer reports where the message was. A message whose State is MessageDelayed was not cancelled; use RECALL for
// it.
//
//wire:layout "CANCEL answer" snake_case State MessageID Queue Offset Handle Topic:name Groups
//wire:layout Endings:optional,as=Ending
type CancelAnswer struct {
	State     MessageState
	MessageID [16]byte
	Topic     string
	Queue     uint16
	Offset    uint64
	Handle    uint64 // with MessageDelayed: the handle for RECALL
	Groups    []CancelledIn
	Endings   []Ending // one for each of Groups, from before the request; only with FeatureEndings
}

// Cancelled is pushed when a leased message is cancelled, which ends its lease. It goes to the holder's connections
// that have FeatureCancel.
//
//wire:layout "CANCELLED push" Session Token Queue Offset Topic:name
type Cancelled struct {
	Session uint64
	Token   uint64
	Queue   uint16
	Offset  uint64
	Topic   string
}

// Validate checks that the request has either an id, or a topic and a unique key.
func (m *CancelRequest) Validate() error {
	return cmp.Or(checkOptionalName("group", m.Group), checkOptionalName("topic", m.Topic), m.Find().Validate())
}
