package protocol

// PeekDelayedRequest reads a message that is still delayed.
//
//wire:layout "PEEK_DELAYED request" Handle MessageID Topic:name
type PeekDelayedRequest struct {
	Handle    uint64
	MessageID [16]byte
	Topic     string
}

func (m *PeekDelayedRequest) Validate() error { return CheckExistingName("topic", m.Topic) }

// PeekDelayedAnswer has the record that consumers will get, except that its offset is 0.
//
//wire:layout "PEEK_DELAYED answer" Record:long
type PeekDelayedAnswer struct {
	Record []byte
}
