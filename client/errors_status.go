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
	StatusOK                 = Status(protocol.OK)
	StatusInvalid            = Status(protocol.Invalid)
	StatusUnsupported        = Status(protocol.Unsupported)
	StatusTooLarge           = Status(protocol.TooLarge)
	StatusLimitExceeded      = Status(protocol.LimitExceeded)
	StatusTopicNotFound      = Status(protocol.TopicNotFound)
	StatusGroupNotFound      = Status(protocol.GroupNotFound)
	StatusTopicExists        = Status(protocol.TopicExists)
	StatusGroupExists        = Status(protocol.GroupExists)
	StatusFilterConflict     = Status(protocol.FilterConflict)
	StatusGroupModeConflict  = Status(protocol.GroupModeConflict)
	StatusUserNotFound       = Status(protocol.UserNotFound)
	StatusUserExists         = Status(protocol.UserExists)
	StatusScheduleNotFound   = Status(protocol.ScheduleNotFound)
	StatusSessionNotFound    = Status(protocol.SessionNotFound)
	StatusSessionFenced      = Status(protocol.SessionFenced)
	StatusInvalidReceipt     = Status(protocol.InvalidReceipt)
	StatusStale              = Status(protocol.Stale)
	StatusAlreadySettled     = Status(protocol.AlreadySettled)
	StatusRenewLimit         = Status(protocol.RenewLimit)
	StatusNotOwner           = Status(protocol.NotOwner)
	StatusStoreFull          = Status(protocol.StoreFull)
	StatusStoreFailed        = Status(protocol.StoreFailed)
	StatusDraining           = Status(protocol.Draining)
	StatusUnreadable         = Status(protocol.Unreadable)
	StatusSeqTooOld          = Status(protocol.SeqTooOld)
	StatusAlreadyDelivered   = Status(protocol.AlreadyDelivered)
	StatusNotPending         = Status(protocol.NotPending)
	StatusHandleNotFound     = Status(protocol.HandleNotFound)
	StatusNotDead            = Status(protocol.NotDead)
	StatusNotLeased          = Status(protocol.NotLeased)
	StatusTooManyConnections = Status(protocol.TooManyConnections)
	StatusInternal           = Status(protocol.Internal)
	StatusLoginRequired      = Status(protocol.LoginRequired)
	StatusLoginFailed        = Status(protocol.LoginFailed)
	StatusNotAllowed         = Status(protocol.NotAllowed)
	StatusThrottled          = Status(protocol.Throttled)
)

// String returns the name of the status, such as "LIMIT_EXCEEDED".
func (s Status) String() string { return protocol.Status(s).String() }

// LogValue logs the name of the status instead of its number.
func (s Status) LogValue() slog.Value { return slog.StringValue(s.String()) }

// Reason tells apart the causes of a Status, such as why a receipt is no longer valid.
type Reason uint8

// The reasons of a StatusError.
const (
	ReasonNone           = Reason(protocol.ReasonNone)
	ReasonExpired        = Reason(protocol.ReasonExpired)        // the lease expired, and the message is retrying or ready
	ReasonRegranted      = Reason(protocol.ReasonRegranted)      // the message was delivered again; Token is the newer fencing token
	ReasonSettled        = Reason(protocol.ReasonSettled)        // the message was already finished with another receipt
	ReasonReleased       = Reason(protocol.ReasonReleased)       // the holder released, failed or postponed the message, or the lease was revoked
	ReasonSessionExpired = Reason(protocol.ReasonSessionExpired) // the session stopped sending heartbeats
	ReasonSessionFenced  = Reason(protocol.ReasonSessionFenced)  // a newer registration of the same consumer id, or an operator
	ReasonSessionLeft    = Reason(protocol.ReasonSessionLeft)    // the session unregistered, or ended while it was leaving
	ReasonOrdinal        = Reason(protocol.ReasonOrdinal)        // the ordinal is neither the next one nor a repetition of the same change
	ReasonReset          = Reason(protocol.ReasonReset)          // the topic, the group or the group's position in the topic was reset or recreated
	ReasonMoved          = Reason(protocol.ReasonMoved)          // the queue belongs to another session
	ReasonTemporary      = Reason(protocol.ReasonTemporary)      // with StatusUnreadable: an index is being repaired, or a disk or node does not answer, so a retry may succeed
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
