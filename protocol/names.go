package protocol

import "fmt"

// This file holds the names that the protocol reference, logs and the command line use for the protocol's numbers.

type statusText struct{ name, advice string }

var statusTexts = [...]statusText{
	OK:            {"OK", "The request succeeded and is as durable as the broker's flush policy guarantees."},
	Empty:         {"EMPTY", "No message became ready in time, or the wait ended early. Pop again."},
	Invalid:       {"INVALID", "The request violates a rule or a limit. Do not repeat it unchanged."},
	Unsupported:   {"UNSUPPORTED", "This broker does not support the opcode or a field of the request. Do not repeat it."},
	TooLarge:      {"TOO_LARGE", "A body, its zstd window (16 MiB), a property set or a batch exceeds its limit. Make it smaller."},
	LimitExceeded: {"LIMIT_EXCEEDED", "The broker has reached a limit on topics, queues, sessions, leases or another resource. Retry when some have been freed."},

	TopicNotFound:     {"TOPIC_NOT_FOUND", "There is no such topic. Create it, or use the CREATE flag."},
	GroupNotFound:     {"GROUP_NOT_FOUND", "There is no such group. Create it, or register with the CREATE flag."},
	TopicExists:       {"TOPIC_EXISTS", "The topic's name is taken. Use that topic, or choose another name."},
	GroupExists:       {"GROUP_EXISTS", "The group's name is taken. Use that group, or choose another name."},
	FilterConflict:    {"FILTER_CONFLICT", "The group's filter for this topic does not fit the request's tags. Name the filter's tags, change the filter with SET_FILTER, or use another group."},
	GroupModeConflict: {"GROUP_MODE_CONFLICT", "The group consumes in another mode. Use that mode, or another group."},

	UserNotFound: {"USER_NOT_FOUND", "There is no such user."},
	UserExists:   {"USER_EXISTS", "The user's name is taken. Change that user, or choose another name."},

	ScheduleNotFound: {"SCHEDULE_NOT_FOUND", "There is no such schedule."},

	SessionNotFound: {"SESSION_NOT_FOUND", "The session has ended, and its leases were released. Stop its work and register again."},
	SessionFenced:   {"SESSION_FENCED", "A newer registration took over the consumer id, or an operator fenced the session. Stop, and do not register again."},

	InvalidReceipt: {"INVALID_RECEIPT", "The receipt is truncated or forged, or belongs to another group, session or broker. Do not use it again."},
	Stale:          {"STALE", "The receipt is no longer valid; the reason says why. Stop working on the message."},
	AlreadySettled: {"ALREADY_SETTLED", "The message is already done or cancelled. Stop working on it."},
	RenewLimit:     {"RENEW_LIMIT", "The lease has used all its renewals or its maximum total time. Finish before it ends."},
	Superseded:     {"SUPERSEDED", "A later pop in the same slot replaced this waiting pop. Ignore this answer."},

	NotOwner: {"NOT_OWNER", "The session does not own the queue under this claim; the reason says why. Stop working on the queue and repeat JOIN_TOPIC."},

	StoreFull:   {"STORE_FULL", "There is no disk space for this kind of request. Retry later."},
	StoreFailed: {"STORE_FAILED", "The store failed and the broker is shutting down, so the outcome is unknown. Reconnect, and retry with the same sequence number if the request has one."},
	Draining:    {"DRAINING", "The broker is shutting down gracefully. Reconnect later, or connect to another broker."},
	Unreadable:  {"UNREADABLE", "The stored message is damaged. The broker reports this to the operator, and the client needs to do nothing."},
	SeqTooOld:   {"SEQ_TOO_OLD", "The sequence number is below the deduplication window. The message may or may not have been stored."},

	AlreadyDelivered: {"ALREADY_DELIVERED", "The delayed message is already in its queue and can no longer be recalled. The result says when and where it arrived."},
	NotPending:       {"NOT_PENDING", "The delayed message was recalled, rescheduled or replaced, or was removed with its topic. A rescheduled message has a new handle, which the list of delayed messages shows."},
	NotDead:          {"NOT_DEAD", "The message is no longer a dead letter, because it was retried, dropped, acked or removed. No action is needed."},
	NotLeased:        {"NOT_LEASED", "The message is not leased, or has a different lease than the request specifies. The reason says what happened."},
	HandleNotFound:   {"HANDLE_NOT_FOUND", "No delayed message has this handle, or the broker no longer remembers it. Do not repeat the request."},

	BadFrame:           {"BAD_FRAME", "The frame has an invalid magic number, version, flag or length, and the connection is closed. Fix the client."},
	FrameTooLarge:      {"FRAME_TOO_LARGE", "A frame is longer than the limit, and the connection is closed. Send smaller batches."},
	HelloRequired:      {"HELLO_REQUIRED", "The first frame was not HELLO, and the connection is closed. Fix the client."},
	FlowViolation:      {"FLOW_VIOLATION", "The unanswered requests exceeded the credit from HELLO, and the connection is closed. Stay within the credit."},
	SlowConsumer:       {"SLOW_CONSUMER", "The client did not read its answers, and the connection is closed. Reconnect, and read faster or request less at a time."},
	Timeout:            {"TIMEOUT", "HELLO or the rest of a frame did not arrive in time, or a newer connection has superseded this one, and the connection is closed. Reconnect."},
	TooManyConnections: {"TOO_MANY_CONNECTIONS", "The broker is at its connection limit. Reconnect later."},
	Internal:           {"INTERNAL", "The broker had an internal error. The outcome is unknown, and the connection is closed. Reconnect, and retry with the same sequence number if the request has one."},

	LoginRequired: {"LOGIN_REQUIRED", "The connection is not logged in, and the request had no effect. Log in and repeat it."},
	LoginFailed:   {"LOGIN_FAILED", "The user is unknown, or the password is wrong. Do not repeat it unchanged."},
	NotAllowed:    {"NOT_ALLOWED", "The user lacks a right that this request needs. Do not repeat it."},
	Throttled:     {"THROTTLED", "The user has exceeded a limit, and the request had no effect. Repeat it after the number of milliseconds in the detail field."},

	Incomplete: {"INCOMPLETE", "A backup ended before it was completely stored. Run the backup again. This status appears only in the action log."},
}

// StatusLimit is greater than the number of every status.
const StatusLimit = len(statusTexts)

func (s Status) text() statusText {
	if int(s) < len(statusTexts) {
		return statusTexts[s]
	}
	return statusText{}
}

// String returns the name of s in the protocol reference, such as "TOO_LARGE".
func (s Status) String() string {
	if name := s.text().name; name != "" {
		return name
	}
	return fmt.Sprintf("STATUS_%d", uint16(s))
}

// Advice explains s and says what the caller should do. It returns "" for an unknown status.
func (s Status) Advice() string { return s.text().advice }

// Statuses lists every status in the order of their numbers.
func Statuses() []Status {
	var list []Status
	for s, text := range statusTexts {
		if text.name != "" {
			list = append(list, Status(s))
		}
	}
	return list
}

var reasonNames = [...]string{
	ReasonNone:           "NONE",
	ReasonExpired:        "EXPIRED",
	ReasonRegranted:      "REGRANTED",
	ReasonSettled:        "SETTLED",
	ReasonReleased:       "RELEASED",
	ReasonSessionExpired: "SESSION_EXPIRED",
	ReasonSessionFenced:  "SESSION_FENCED",
	ReasonSessionLeft:    "SESSION_LEFT",
	ReasonOrdinal:        "ORDINAL",
	ReasonReset:          "RESET",
	ReasonMoved:          "MOVED",
	ReasonResultLost:     "RESULT_LOST",
	ReasonTemporary:      "TEMPORARY",
	ReasonNotGrantable:   "NOT_GRANTABLE",
	ReasonCreateDenied:   "CREATE_DENIED",
	ReasonUnknownOpcode:  "UNKNOWN_OPCODE",
}

// String returns the name of r in the protocol reference.
func (r Reason) String() string {
	if int(r) < len(reasonNames) {
		return reasonNames[r]
	}
	return fmt.Sprintf("REASON_%d", uint8(r))
}

// Reasons lists every reason in the order of their numbers.
func Reasons() []Reason {
	list := make([]Reason, len(reasonNames))
	for i := range list {
		list[i] = Reason(i)
	}
	return list
}

// String returns the name of c in the protocol reference.
func (c Cause) String() string {
	switch c {
	case CauseRenew:
		return "RENEW"
	case CauseFailed:
		return "FAILED"
	case CausePostponed:
		return "POSTPONED"
	case CauseUnseen:
		return "UNSEEN"
	case CauseReject:
		return "REJECT"
	case CauseSuspended:
		return "SUSPENDED"
	}
	return fmt.Sprintf("CAUSE_%d", uint8(c))
}

// String returns the name of b in the protocol reference.
func (b BackOff) String() string {
	switch b {
	case BackOffExponential, BackOffExponentialAgain:
		return "EXPONENTIAL"
	case BackOffNone:
		return "NONE"
	case BackOffFixed:
		return "FIXED"
	case BackOffLevels:
		return "LEVELS"
	}
	return fmt.Sprintf("BACK_OFF_%d", uint8(b))
}
