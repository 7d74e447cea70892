package protocol

import "cmp"

// ListActionsRequest asks for a page of the action log, newest first. That log records who changed topics, groups, and
// the sessions and messages of other clients.
//
//wire:layout "LIST_ACTIONS request" snake_case Group:name Topic:name WithinMs From Max
type ListActionsRequest struct {
	Group    string // empty for all groups
	Topic    string // empty for all topics
	WithinMs uint64 // maximum age of an action; 0 for any age
	From     uint64 // ListActionsAnswer.Next of the previous page; 0 starts at the newest
	Max      uint16 // 1 to MaxListActions
}

// LoggedAction is one request, or several similar requests that arrived in quick succession on one connection.
//
//wire:layout snake_case AtMs ForMs Messages Session Requests Status Action:text Topic:text Group:text ConsumerID:text
//wire:layout Names:medium,text,max=MaxActionText Details:medium,text,max=MaxActionText
//wire:layout Error:medium,text,max=MaxActionText ClientInfo:text Address:text User:text
type LoggedAction struct {
	AtMs       uint64 // when the last request was answered, in ms since 1970
	ForMs      uint64 // time between the first and the last request; 0 if there was only one
	Messages   uint64 // number of messages that were changed or lost their holder
	Session    uint64 // 0 if no session was affected
	Requests   uint32
	Status     Status // OK if the action succeeded
	Action     string // for example "lease release"
	Topic      string
	Group      string
	ConsumerID string // consumer id of the session, or of the message's holder
	Names      string // identifies the messages; only the first ones if there are many
	Details    string // further arguments, for example "--queues 8"
	Error      string // why the request was refused
	ClientInfo string // the client info from the connection's HELLO
	Address    string // remote address of the connection
	User       string // the logged-in user; empty if the broker had no users
}

// ListActionsAnswer is a page of actions. A short page need not be the last.
//
//wire:layout "LIST_ACTIONS answer" Next Damaged Rows
type ListActionsAnswer struct {
	Next    uint64 // start of the next page; 0 if this page is the last
	Damaged uint32 // number of unreadable entries that were skipped
	Rows    []LoggedAction
}

// Validate checks the names and the page size. The names may be those of deleted groups and topics.
func (m *ListActionsRequest) Validate() error {
	if m.Max == 0 || m.Max > MaxListActions {
		return invalid(MaxListActions, "a page of %d actions, 1 to %d are legal", m.Max, MaxListActions)
	}
	return cmp.Or(checkOptionalName("group", m.Group), checkOptionalName("topic", m.Topic))
}
