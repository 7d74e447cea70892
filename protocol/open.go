package protocol

// ListOpenRequest lists the open messages of a group: those that are ready, blocked, leased, retrying or suspended.
//
//wire:layout "LIST_OPEN request" snake_case Page Retrying Before Tag OrderKey Suspended:optional
//wire:layout WithSeveral:optional
type ListOpenRequest struct {
	Page     ListDeadRequest // the group, the topic and the paging, as in LIST_DEAD
	Retrying bool            // only messages that wait for their next attempt, even if their back-off has passed
	Before   uint64          // only messages that were sent before this ListOpenAnswer.Position; 0: all
	Tag      string          // only messages with this tag; empty: all
	OrderKey string          // only messages with this order key; empty: all
	// Suspended selects only suspended jobs, and asks for ListOpenAnswer.Awaited. It needs FeatureSteps.
	Suspended bool
	// WithSeveral asks for ListOpenAnswer.Several. It needs Suspended and version 3.
	WithSeveral bool
}

// ListWaitingRequest lists the ready or the blocked messages that a group's cursors have passed. The messages from a
// cursor on are ready too, and PEEK reads them. The answer is a ListOpenAnswer.
//
//wire:layout "LIST_WAITING request" snake_case Page Blocked OrderKey
type ListWaitingRequest struct {
	Page     ListDeadRequest // the group, the topic and the paging, as in LIST_DEAD
	Blocked  bool            // the messages that wait for their keys, instead of the ready ones
	OrderKey string          // only messages with this order key; empty: all
}

// OpenMessage is a row of LIST_OPEN. Its DiedMs is the end of the last attempt.
//
//wire:layout snake_case LeftMs DeadLetter
type OpenMessage struct {
	DeadLetter
	LeftMs uint64 // remaining back-off; 0 if the message has none
}

// ListOpenAnswer has a page of open messages, all of one subscription. A short or empty page need not be the last.
//
//wire:layout "LIST_OPEN answer" Position Sub More Next Rows Tags:optional,as=Tag Awaited:optional
//wire:layout Signals:optional,as=Signal Several:optional,as=Row
type ListOpenAnswer struct {
	Position uint64 // the end of the log when the page was made
	Sub      uint32 // id of the subscription that the rows belong to
	More     bool
	Next     DeadMark // where the next page begins, if there is one
	Rows     []OpenMessage
	Tags     []string // the tag of each row; only with FeatureListedTags
	// Awaited has an entry for each row if the request has Suspended, and follows Tags. The row's DiedMs is then the time
	// of the suspension, and its LeftMs the time until the step's sleep or time-out ends, or 0.
	Awaited []AwaitedStep
	// Signals has the StepRow.Key of each step in Awaited, and follows that list; only with FeatureStepRecovery.
	Signals []string
	// Several has the index of each row whose job awaits further steps, and follows Signals; only for WithSeveral.
	Several []uint16
}

// AwaitedStep is the latest step that a suspended job waits for.
//
//wire:layout Kind Name
type AwaitedStep struct {
	Kind StepKind
	Name string // empty if it cannot be read, or if the user may not look at the topic
}

// OpenChange says what CHANGE_OPEN does.
type OpenChange uint8

// The changes. RetryNow and CancelRetrying apply only to a message that still waits for its next attempt, with the
// token of its entry.
const (
	RetryNow       OpenChange = 1 // end the wait for the next attempt
	CancelRetrying OpenChange = 2
	CancelOpen     OpenChange = 3 // cancel in any open state, whatever the token is
)

// ChangeOpenRequest changes messages that LIST_OPEN has listed. The answer is a DeadAnswer with OK or STALE for each
// entry.
//
//wire:layout "CHANGE_OPEN request" Change Sub Messages
type ChangeOpenRequest struct {
	Change OpenChange
	// Sub is ListOpenAnswer.Sub. It keeps the offsets from naming other messages after the topic was created again.
	Sub      uint32
	Messages DeadRequest
}

// Validate checks names and bounds.
func (m *ListOpenRequest) Validate() error {
	if n := max(len(m.Tag), len(m.OrderKey)); n > MaxFieldBytes {
		return invalid(MaxFieldBytes, "the tag or order key has %d bytes, but the limit is %d", n, MaxFieldBytes)
	}
	return m.Page.Validate()
}

// Validate checks names and bounds.
func (m *ListWaitingRequest) Validate() error {
	return (&ListOpenRequest{Page: m.Page, OrderKey: m.OrderKey}).Validate()
}

// Validate checks the change, the names and the number of entries.
func (m *ChangeOpenRequest) Validate() error {
	if m.Change < RetryNow || m.Change > CancelOpen {
		return invalid(uint64(CancelOpen), "unknown change %d: must be %d to %d", m.Change, RetryNow, CancelOpen)
	}
	return m.Messages.Validate()
}
