package client

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// Errors to be found with errors.Is. Those below the line are statuses of the broker: a *StatusError
// carries the rest.
var (
	// ErrClosed: Close was called.
	ErrClosed = errors.New("leasemq: closed")
	// ErrConnectionLost: the connection went while the call was unanswered. Wrapped beside it: why.
	ErrConnectionLost = errors.New("leasemq: connection lost")
	// ErrNotConnected: there was no connection for as long as the call could wait. A SEND was not stored.
	ErrNotConnected = errors.New("leasemq: no connection")
	// ErrOutcomeUnknown: the call may have been carried out or not, and the client does not repeat it. Of a SEND: not any
	// more (ProducerOptions.RetryFor), or its message has fallen out of what the broker knows (SEQ_TOO_OLD). Whoever
	// sends it once more may store it twice, unless it has a unique key.
	ErrOutcomeUnknown = errors.New("leasemq: outcome unknown")

	ErrInvalid         = errors.New("leasemq: invalid request")
	ErrUnsupported     = errors.New("leasemq: not supported by the broker")
	ErrTooLarge        = errors.New("leasemq: too large")
	ErrTopicNotFound   = errors.New("leasemq: topic not found")
	ErrGroupNotFound   = errors.New("leasemq: group not found")
	ErrSessionNotFound = errors.New("leasemq: session not found")
	ErrSessionFenced   = errors.New("leasemq: session fenced")
	ErrInvalidReceipt  = errors.New("leasemq: invalid receipt")
	ErrStale           = errors.New("leasemq: stale receipt")
	ErrAlreadySettled  = errors.New("leasemq: already settled")
	ErrRenewLimit      = errors.New("leasemq: no renewals left")
	ErrStoreFull       = errors.New("leasemq: store full")
	ErrStoreFailed     = errors.New("leasemq: store failed")
	ErrDraining        = errors.New("leasemq: broker draining")
	// ErrGroupMode: the group is an assigned one (GroupOptions.Assigned) and the call is for others, or the other way
	// round.
	ErrGroupMode = errors.New("leasemq: the group works in another way")
	// ErrNotOwner: the queue of an assigned group does not belong to the session, or not any more. The reason of the
	// *StatusError is MOVED if another session was to have it, RESET if the group was reset.
	ErrNotOwner = errors.New("leasemq: the queue belongs to somebody else")
	// ErrLoginRequired: the broker has users, and the client has none to log in as. See Options.Login.
	ErrLoginRequired = errors.New("leasemq: log-in required")
	// ErrLoginFailed: the user is unknown, or the password is wrong.
	ErrLoginFailed = errors.New("leasemq: log-in failed")
	// ErrNotAllowed: the user may not do this. The *StatusError names the right that is missing.
	ErrNotAllowed = errors.New("leasemq: not allowed")
	// ErrThrottled: the user is above one of his limits, which the *StatusError names. The client waits and tries again
	// by itself; this stands beside the error of a context that ended before.
	ErrThrottled = errors.New("leasemq: throttled")
)

// sentinelOf is the error that errors.Is finds for a status.
var sentinelOf = map[protocol.Status]error{
	protocol.Invalid:         ErrInvalid,
	protocol.Unsupported:     ErrUnsupported,
	protocol.TooLarge:        ErrTooLarge,
	protocol.TopicNotFound:   ErrTopicNotFound,
	protocol.GroupNotFound:   ErrGroupNotFound,
	protocol.SessionNotFound: ErrSessionNotFound,
	protocol.SessionFenced:   ErrSessionFenced,
	protocol.InvalidReceipt:  ErrInvalidReceipt,
	protocol.Stale:           ErrStale,
	protocol.AlreadySettled:  ErrAlreadySettled,
	protocol.RenewLimit:      ErrRenewLimit,
	protocol.StoreFull:       ErrStoreFull,
	protocol.StoreFailed:     ErrStoreFailed,
	protocol.Draining:        ErrDraining,

	protocol.GroupModeConflict: ErrGroupMode,
	protocol.NotOwner:          ErrNotOwner,

	protocol.AlreadyDelivered: ErrAlreadyDelivered,
	protocol.NotPending:       ErrNotPending,
	protocol.HandleNotFound:   ErrHandleNotFound,
	protocol.NotDead:          ErrNotDead,
	protocol.NotLeased:        ErrNotLeased,

	protocol.LoginRequired: ErrLoginRequired,
	protocol.LoginFailed:   ErrLoginFailed,
	protocol.NotAllowed:    ErrNotAllowed,
	protocol.Throttled:     ErrThrottled,
	protocol.UserNotFound:  ErrUserNotFound,
	protocol.UserExists:    ErrUserExists,
}

// StatusError is a call, or one entry of a batch, that did not end with OK. Most come from the broker; a
// request that breaks a limit of the wire format is refused here, with the status the broker would give.
type StatusError struct {
	Status  protocol.Status
	Op      protocol.Opcode
	Message string
	Detail  uint64          // the limit or the expected number that Message speaks of, if any
	Reason  protocol.Reason // why a receipt or a session no longer counts, if that is so

	// What is known of a receipt that was refused: the newest fencing token of its message, and how long ago
	// happened what Reason names. Zero: unknown.
	Token uint64
	Ago   time.Duration

	cause error
}

func (e *StatusError) Error() string {
	text := fmt.Sprintf("leasemq: %s: %s", e.Op, e.Status)
	if reason := e.Reason.String(); e.Reason != protocol.ReasonNone && reason != e.Status.String() {
		text += " (" + reason + ")"
	}
	if e.Message != "" {
		text += ": " + e.Message
	}
	return text + e.limit() + e.facts()
}

// limit is Detail in words, where Message does not have it.
func (e *StatusError) limit() string {
	switch {
	case e.Detail == 0 || strings.Contains(e.Message, strconv.FormatUint(e.Detail, 10)):
		return ""
	case e.Reason != protocol.ReasonNone: // of a session that is over
		return fmt.Sprintf(", %v ago", time.Duration(e.Detail)*time.Millisecond)
	case e.Status == protocol.LimitExceeded || e.Status == protocol.TooLarge:
		return fmt.Sprintf(", limit %d", e.Detail)
	}
	return fmt.Sprintf(" (%d)", e.Detail)
}

// facts is what Token and Ago say, in words.
func (e *StatusError) facts() (text string) {
	switch {
	case e.Token == 0:
	case e.Reason == protocol.ReasonRegranted:
		text += fmt.Sprintf(", as token %d", e.Token)
	case e.Reason == protocol.ReasonSettled:
		text += fmt.Sprintf(", by token %d", e.Token)
	default:
		text += fmt.Sprintf(", the newest token is %d", e.Token)
	}
	if e.Ago > 0 {
		text += fmt.Sprintf(", %v ago", e.Ago)
	}
	return text
}

// Unwrap returns the error of the codec or the protocol when the request was refused by this side.
func (e *StatusError) Unwrap() error { return e.cause }

// Is makes errors.Is find the sentinel of the status, and ErrOutcomeUnknown where that is what the
// status means for the operation.
func (e *StatusError) Is(target error) bool {
	if target == ErrOutcomeUnknown {
		return e.outcomeUnknown()
	}
	sentinel := sentinelOf[e.Status]
	return sentinel != nil && sentinel == target
}

func (e *StatusError) outcomeUnknown() bool {
	switch e.Status {
	case protocol.StoreFailed, protocol.Internal, protocol.SeqTooOld:
	default:
		if e.Status.Advice() != "" { // a status that this version does not know is one like INTERNAL
			return false
		}
	}
	return lossOf(e.Op) == lossUnknown
}

// refused turns an error of protocol or codec about something that was not sent into a StatusError.
func refused(op protocol.Opcode, err error) error {
	var known *StatusError
	if errors.As(err, &known) {
		return err
	}
	e := &StatusError{Op: op, Status: protocol.Invalid, Message: err.Error(), cause: err}
	var request *protocol.RequestError
	switch {
	case errors.As(err, &request):
		e.Status, e.Message, e.Detail = request.Status, request.Message, request.Detail
	case errors.Is(err, codec.ErrTooLarge):
		e.Status = protocol.TooLarge
	}
	return e
}

// invalid refuses an argument.
func invalid(op protocol.Opcode, format string, args ...any) error {
	return &StatusError{Op: op, Status: protocol.Invalid, Message: fmt.Sprintf(format, args...)}
}

// statusError is the answer h with the body of an error.
func statusError(h protocol.Header, body []byte) *StatusError {
	e := &StatusError{Op: h.Opcode, Status: h.Status}
	var b protocol.ErrorBody
	if b.Decode(body) == nil {
		e.Message, e.Detail, e.Reason = b.Message, b.Detail, b.Reason
	}
	if h.Status == protocol.Unsupported && strings.HasSuffix(e.Message, " is not served") {
		e.Message = "the broker is older than this client, and does not know the call"
	}
	return e
}
