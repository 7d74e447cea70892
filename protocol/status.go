package protocol

// Status is the outcome of a request, or of one entry of a batch. The list is closed. The numbers are part of the wire
// format and are never reused. The comment on each status says what the caller should do.
type Status uint16

const (
	// OK: the request succeeded, and is as durable as the broker's fsync policy guarantees.
	OK Status = 0
	// Empty: no message became ready within the await time. Pop again.
	Empty Status = 1

	// Invalid: the request breaks a rule or a limit that the reason names. Do not repeat it unchanged.
	Invalid Status = 2
	// Unsupported: this broker does not support the opcode or a field of the request. Do not repeat it.
	Unsupported Status = 3
	// TooLarge: a body, its zstd window, a property set or a batch exceeds its limit. Do not repeat it unchanged.
	TooLarge Status = 4
	// LimitExceeded: the number of topics, queues, sessions, leases or another resource is at its limit. Retry when
	// some have been freed.
	LimitExceeded Status = 5

	// TopicNotFound: no such topic. Create it, or send with the CREATE flag.
	TopicNotFound Status = 10
	// GroupNotFound: no such group. Create it, or register with the CREATE flag.
	GroupNotFound Status = 11
	// TopicExists: the name is taken. Use it, or choose another.
	TopicExists Status = 12
	// GroupExists: the name is taken. Use it, or choose another.
	GroupExists Status = 13
	// FilterConflict: the group's filter for this topic does not fit the request's tags. Name its tags, change the
	// filter, or use another group.
	FilterConflict Status = 14
	// GroupModeConflict: the group consumes in another mode. Use that mode or another group.
	GroupModeConflict Status = 15
	// UserNotFound: no such user.
	UserNotFound Status = 16
	// UserExists: the name is taken. Change that user, or choose another name.
	UserExists Status = 17
	// ScheduleNotFound: no such schedule.
	ScheduleNotFound Status = 18

	// SessionNotFound: there is no live session with that id, and its leases were released. Register again.
	SessionNotFound Status = 20
	// SessionFenced: a newer registration took over the consumer id, or an operator fenced the session. Stop, and do
	// not register again.
	SessionFenced Status = 21

	// InvalidReceipt: the receipt is truncated or forged, or belongs to another group, session or broker. Do not use it
	// again.
	InvalidReceipt Status = 30
	// Stale: the receipt is no longer valid; the reason says why. Stop working on the message.
	Stale Status = 31
	// AlreadySettled: the message is already done or cancelled. Stop working on it.
	AlreadySettled Status = 32
	// RenewLimit: the lease has used all its renewals or its maximum total time. Finish before it ends.
	RenewLimit Status = 33
	// Superseded: a later pop in the same slot replaced this waiting pop. Ignore this answer.
	Superseded Status = 34

	// NotOwner: the session does not own the queue under this claim. Stop working on its messages.
	NotOwner Status = 35

	// StoreFull: no disk space for this kind of request. Repeat later.
	StoreFull Status = 40
	// StoreFailed: the store failed and the broker is shutting down, so the outcome is unknown. Reconnect, and retry
	// with the same sequence number if the request has one.
	StoreFailed Status = 41
	// Draining: the broker is shutting down gracefully. Reconnect later, or connect to another broker.
	Draining Status = 42
	// Unreadable: the stored message is damaged. The broker reports this to the operator, and the caller needs to do
	// nothing.
	Unreadable Status = 43
	// SeqTooOld: the producer's sequence number is below the deduplication window. The message may or may not have been
	// stored, so do not treat this status as success.
	SeqTooOld Status = 44

	// AlreadyDelivered: the delayed message is already in its queue. The result says when and where it arrived.
	AlreadyDelivered Status = 45
	// NotPending: the delayed message was already recalled, rescheduled or replaced, or was removed with its topic.
	NotPending Status = 46
	// HandleNotFound: no delayed message has this handle, or the broker has forgotten it.
	HandleNotFound Status = 47
	// NotDead: the message is not a dead letter of the group.
	NotDead Status = 48
	// NotLeased: the message is not leased, or has a different lease than the request specifies. The reason says what
	// happened.
	NotLeased Status = 49

	// BadFrame: the frame has an invalid magic number, version, flag or length. The connection is closed.
	BadFrame Status = 50
	// FrameTooLarge: the frame is longer than the limit. The connection is closed.
	FrameTooLarge Status = 51
	// HelloRequired: the first frame of a connection must be HELLO. The connection is closed.
	HelloRequired Status = 52
	// FlowViolation: the unanswered requests exceeded the credit from HELLO. The connection is closed.
	FlowViolation Status = 53
	// SlowConsumer: the client did not read its answers. The connection is closed.
	SlowConsumer Status = 54
	// Timeout: HELLO or the rest of a frame did not arrive in time. The connection is closed.
	Timeout Status = 55
	// TooManyConnections: the broker is at its connection limit. Reconnect later.
	TooManyConnections Status = 56
	// Internal: the broker had an internal error. The outcome is unknown, and the connection is closed.
	Internal Status = 57

	// LoginRequired: the broker has users, and the connection is not logged in. Log in, and repeat the request.
	LoginRequired Status = 60
	// LoginFailed: the user is unknown, or the password is wrong.
	LoginFailed Status = 61
	// NotAllowed: the user may not do this. Do not repeat it.
	NotAllowed Status = 62
	// Throttled: the user has exceeded a limit, and the request had no effect. Repeat it after ErrorBody.Detail
	// milliseconds.
	Throttled Status = 63

	// Incomplete: a backup ended before it was completely stored. This status appears only in the action log.
	Incomplete Status = 64
)

// Reason tells apart the causes of a status, or says why a session ended. Part of the wire format.
type Reason uint8

const (
	ReasonNone           Reason = 0
	ReasonExpired        Reason = 1  // the lease expired, and the message is retrying or ready
	ReasonRegranted      Reason = 2  // the message was delivered again; Token is the newer fencing token
	ReasonSettled        Reason = 3  // the message was already finished with another receipt
	ReasonReleased       Reason = 4  // the holder released, failed or postponed the message, or the lease was revoked
	ReasonSessionExpired Reason = 5  // the session stopped sending heartbeats
	ReasonSessionFenced  Reason = 6  // a newer registration of the same consumer id, or FENCE_SESSION
	ReasonSessionLeft    Reason = 7  // the session unregistered, or ended while it was leaving
	ReasonOrdinal        Reason = 8  // the ordinal is neither the next one nor a repetition of the same change
	ReasonReset          Reason = 9  // the topic, the group or the group's position in the topic was reset or recreated
	ReasonMoved          Reason = 10 // the queue belongs to another session
	ReasonResultLost     Reason = 11 // with OK in the answer to FINISH: the message is done, but its result was discarded
	ReasonTemporary      Reason = 12 // with UNREADABLE: an index is being repaired, or a disk or node does not answer, so a retry may succeed

	// The rest need version 3 of the protocol.
	ReasonNotGrantable  Reason = 13 // with NOT_ALLOWED: the cause is not a missing right
	ReasonCreateDenied  Reason = 14 // with TOPIC_NOT_FOUND or GROUP_NOT_FOUND: the user lacks the right to create it
	ReasonUnknownOpcode Reason = 15 // with UNSUPPORTED: the broker does not serve the opcode
)

// Known returns r if the given version of the protocol has it, and otherwise ReasonNone. An older client would show the
// number of an unknown reason to its user.
func (r Reason) Known(version uint8) Reason {
	if r >= ReasonNotGrantable && version < 3 {
		return ReasonNone
	}
	return r
}
