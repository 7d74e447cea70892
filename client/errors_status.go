package client

import (
	"log/slog"

	"github.com/leasemq/leasemq/protocol"
)

// Status is the broker's verdict on a request; see StatusError. Most statuses also have an error for errors.Is, such as
// ErrStale. A later broker may use further ones.
type Status uint16

// The statuses of calls. docs/reference/protocol.md#statuses says what each means, and what to do about it.
const (
	StatusOK                 Status = Status(protocol.OK)
	StatusInvalid            Status = Status(protocol.Invalid)
	StatusUnsupported        Status = Status(protocol.Unsupported)
	StatusTooLarge           Status = Status(protocol.TooLarge)
	StatusLimitExceeded      Status = Status(protocol.LimitExceeded)
	StatusTopicNotFound      Status = Status(protocol.TopicNotFound)
	StatusGroupNotFound      Status = Status(protocol.GroupNotFound)
	StatusTopicExists        Status = Status(protocol.TopicExists)
	StatusGroupExists        Status = Status(protocol.GroupExists)
	StatusFilterConflict     Status = Status(protocol.FilterConflict)
	StatusGroupModeConflict  Status = Status(protocol.GroupModeConflict)
	StatusUserNotFound       Status = Status(protocol.UserNotFound)
	StatusUserExists         Status = Status(protocol.UserExists)
	StatusScheduleNotFound   Status = Status(protocol.ScheduleNotFound)
	StatusSessionNotFound    Status = Status(protocol.SessionNotFound)
	StatusSessionFenced      Status = Status(protocol.SessionFenced)
	StatusInvalidReceipt     Status = Status(protocol.InvalidReceipt)
	StatusStale              Status = Status(protocol.Stale)
	StatusAlreadySettled     Status = Status(protocol.AlreadySettled)
	StatusRenewLimit         Status = Status(protocol.RenewLimit)
	StatusNotOwner           Status = Status(protocol.NotOwner)
	StatusStoreFull          Status = Status(protocol.StoreFull)
	StatusStoreFailed        Status = Status(protocol.StoreFailed)
	StatusDraining           Status = Status(protocol.Draining)
	StatusUnreadable         Status = Status(protocol.Unreadable)
	StatusSeqTooOld          Status = Status(protocol.SeqTooOld)
	StatusAlreadyDelivered   Status = Status(protocol.AlreadyDelivered)
	StatusNotPending         Status = Status(protocol.NotPending)
	StatusHandleNotFound     Status = Status(protocol.HandleNotFound)
	StatusNotDead            Status = Status(protocol.NotDead)
	StatusNotLeased          Status = Status(protocol.NotLeased)
	StatusTooManyConnections Status = Status(protocol.TooManyConnections)
	StatusInternal           Status = Status(protocol.Internal)
	StatusLoginRequired      Status = Status(protocol.LoginRequired)
	StatusLoginFailed        Status = Status(protocol.LoginFailed)
	StatusNotAllowed         Status = Status(protocol.NotAllowed)
	StatusThrottled          Status = Status(protocol.Throttled)
)

// String returns the name of the status, such as "LIMIT_EXCEEDED".
func (s Status) String() string { return protocol.Status(s).String() }

// LogValue logs the name of the status instead of its number.
func (s Status) LogValue() slog.Value { return slog.StringValue(s.String()) }

// Reason tells apart the causes of a Status, such as why a receipt is no longer valid.
type Reason uint8

// The reasons of a StatusError.
const (
	ReasonNone           Reason = Reason(protocol.ReasonNone)
	ReasonExpired        Reason = Reason(protocol.ReasonExpired)        // the lease expired, and the message is retrying or ready
	ReasonRegranted      Reason = Reason(protocol.ReasonRegranted)      // the message was delivered again; Token is the newer fencing token
	ReasonSettled        Reason = Reason(protocol.ReasonSettled)        // the message was already finished with another receipt
	ReasonReleased       Reason = Reason(protocol.ReasonReleased)       // the holder released, failed or postponed the message, or the lease was revoked
	ReasonSessionExpired Reason = Reason(protocol.ReasonSessionExpired) // the session stopped sending heartbeats
	ReasonSessionFenced  Reason = Reason(protocol.ReasonSessionFenced)  // a newer registration of the same consumer id, or an operator
	ReasonSessionLeft    Reason = Reason(protocol.ReasonSessionLeft)    // the session unregistered, or ended while it was leaving
	ReasonOrdinal        Reason = Reason(protocol.ReasonOrdinal)        // the ordinal is neither the next one nor a repetition of the same change
	ReasonReset          Reason = Reason(protocol.ReasonReset)          // the topic, the group or the group's position in the topic was reset or recreated
	ReasonMoved          Reason = Reason(protocol.ReasonMoved)          // the queue belongs to another session
	ReasonTemporary      Reason = Reason(protocol.ReasonTemporary)      // with StatusUnreadable: an index is being repaired, or a disk or node does not answer, so a retry may succeed
	ReasonNotGrantable   Reason = Reason(protocol.ReasonNotGrantable)   // with StatusNotAllowed: the cause is not a missing right
	ReasonCreateDenied   Reason = Reason(protocol.ReasonCreateDenied)   // with StatusTopicNotFound or StatusGroupNotFound: the user lacks the right to create it
	ReasonUnknownOpcode  Reason = Reason(protocol.ReasonUnknownOpcode)  // with StatusUnsupported: the broker does not know the call
)

// String returns the name of the reason, such as "REGRANTED".
func (r Reason) String() string { return protocol.Reason(r).String() }

// LogValue logs the name of the reason instead of its number.
func (r Reason) LogValue() slog.Value { return slog.StringValue(r.String()) }

// Op is the request that a StatusError concerns. It is for messages, because one call may make several requests.
type Op uint8

// String returns the name of the request, such as "SEND".
func (o Op) String() string { return protocol.Opcode(o).String() }

// LogValue logs the name of the request instead of its number.
func (o Op) LogValue() slog.Value { return slog.StringValue(o.String()) }
