package protocol

// ProgressRequest reports the progress of handlers, for operators to read. The broker keeps the newest note of each
// lease in memory, as long as it has room. The answer has no body.
//
//wire:layout "PROGRESS request" Session Notes:max=MaxProgressNotes
type ProgressRequest struct {
	Session uint64
	Notes   []ProgressNote // 1 to MaxProgressNotes
}

// ProgressNote is a holder's note on its progress with one message.
//
//wire:layout snake_case Token Queue Offset AgoMs Text
type ProgressNote struct {
	Token  uint64
	Queue  uint16
	Offset uint64
	AgoMs  uint32 // age of the note
	Text   string
}

// Validate checks bounds.
func (m *ProgressRequest) Validate() error {
	if len(m.Notes) == 0 {
		return invalid(MaxProgressNotes, "the request has no progress notes: it needs 1 to %d", MaxProgressNotes)
	}
	return nil
}
