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

// Test for these errors with errors.Is. ErrInvalid and the errors after it correspond to statuses of the broker, and
// come in a *StatusError that has the details.
var (
	// ErrClosed means that Close was called.
	ErrClosed = errors.New("leasemq: closed")
	// ErrConnectionLost means that the connection broke before the call was answered. The error also wraps the cause.
	ErrConnectionLost = errors.New("leasemq: connection lost")
	// ErrNotConnected means that the client had no connection for as long as the call could wait. A message that gets
	// this error was not stored.
	ErrNotConnected = errors.New("leasemq: no connection")
	// ErrOutcomeUnknown means that the call may or may not have taken effect, and that the client will not retry it. A
	// send gets it when ProducerOptions.RetryFor has passed, or when the broker has forgotten the message's number
	// (SEQ_TOO_OLD). Sending the message again can store it twice, unless it has a UniqueKey.
	ErrOutcomeUnknown = errors.New("leasemq: outcome unknown")
	// ErrWrongPort means that a request was answered in HTTP.
	ErrWrongPort = errors.New("the port answers in HTTP, as the console and the HTTP API do")
	// ErrOverloaded means that a producer with ProducerOptions.FailFast has refused a send, because its earlier sends are
	// answered too slowly. The message was not transmitted.
	ErrOverloaded = errors.New("leasemq: overloaded")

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
	ErrRenewLimit      = errors.New("leasemq: no renewals left") // --max-renewals or --max-total; see Session.Extend
	ErrStoreFull       = errors.New("leasemq: store full")
	ErrStoreFailed     = errors.New("leasemq: store failed")
	ErrDraining        = errors.New("leasemq: broker draining")
	// ErrExists means that the name of a new topic, group or user is taken.
	ErrExists = errors.New("leasemq: already exists")
	// ErrGroupMode means that the call requires an assigned group (GroupOptions.Assigned) and the group is not
	// assigned, or the reverse.
	ErrGroupMode = errors.New("leasemq: wrong group mode (assigned or shared)")
	// ErrNotOwner means that the session does not own the queue of an assigned group. The reason in the *StatusError is
	// MOVED if the queue was reassigned, or RESET if the group was reset.
	ErrNotOwner = errors.New("leasemq: the session does not own the queue")
	// ErrLoginRequired means that the broker has users, but the client has no credentials. See Options.Login.
	ErrLoginRequired = errors.New("leasemq: log-in required")
	// ErrLoginFailed means that the user is unknown or the password is wrong.
	ErrLoginFailed = errors.New("leasemq: log-in failed")
	// ErrNotAllowed means that the user lacks a right, which the *StatusError names.
	ErrNotAllowed = errors.New("leasemq: not allowed")
	// ErrThrottled means that the user is above a limit, which the *StatusError names. The client waits and retries, so
	// a call returns this error only together with the error of its context.
	ErrThrottled = errors.New("leasemq: throttled")
)

// sentinelOf maps each status to the error that errors.Is matches for it.
var sentinelOf = map[Status]error{
	StatusInvalid:         ErrInvalid,
	StatusUnsupported:     ErrUnsupported,
	StatusTooLarge:        ErrTooLarge,
	StatusTopicNotFound:   ErrTopicNotFound,
	StatusGroupNotFound:   ErrGroupNotFound,
	StatusSessionNotFound: ErrSessionNotFound,
	StatusSessionFenced:   ErrSessionFenced,
	StatusInvalidReceipt:  ErrInvalidReceipt,
	StatusStale:           ErrStale,
	StatusAlreadySettled:  ErrAlreadySettled,
	StatusRenewLimit:      ErrRenewLimit,
	StatusStoreFull:       ErrStoreFull,
	StatusStoreFailed:     ErrStoreFailed,
	StatusDraining:        ErrDraining,

	StatusGroupModeConflict: ErrGroupMode,
	StatusNotOwner:          ErrNotOwner,

	StatusAlreadyDelivered: ErrAlreadyDelivered,
	StatusNotPending:       ErrNotPending,
	StatusHandleNotFound:   ErrHandleNotFound,
	StatusNotDead:          ErrNotDead,
	StatusNotLeased:        ErrNotLeased,

	StatusLoginRequired: ErrLoginRequired,
	StatusLoginFailed:   ErrLoginFailed,
	StatusNotAllowed:    ErrNotAllowed,
	StatusThrottled:     ErrThrottled,
	StatusUserNotFound:  ErrUserNotFound,
	StatusUserExists:    ErrUserExists,

	StatusScheduleNotFound: ErrScheduleNotFound,
}

// StatusError reports that a call, or one entry of a batch, ended with a status other than OK. Most come from the
// broker. The client itself refuses a request that exceeds a limit of the protocol, with the status that the broker
// would use.
type StatusError struct {
	Status  Status
	Op      Op
	Message string
	Detail  uint64 // the limit or expected value that Message refers to, if any
	Reason  Reason // the cause, if Status has several, such as why a receipt is no longer valid

	// For a refused receipt, Token is the message's newest fencing token, and Ago is the time since the event that
	// Reason names. Both are zero if unknown.
	Token uint64
	Ago   time.Duration

	// RightShard is the shard of a message that another shard has refused. The error then also matches ErrWrongShard.
	RightShard string

	cause  error
	remedy string // for Go programs; it is not part of Message, which other entrances show too
}

func (e *StatusError) Error() string {
	text := fmt.Sprintf("leasemq: %s: %s", e.Op, e.Status)
	switch e.Reason {
	case ReasonNone, ReasonNotGrantable, ReasonCreateDenied, ReasonUnknownOpcode: // Message says it in words
	default:
		if reason := e.Reason.String(); reason != e.Status.String() {
			text += " (" + reason + ")"
		}
	}
	if e.Message != "" {
		text += ": " + e.Message
	}
	return text + e.limit() + e.facts() + e.remedy
}

// suggestRemedy adds advice to the refusal of x by a broker with the given version of the protocol.
func (e *StatusError) suggestRemedy(x *call, version uint8) {
	switch {
	case e.Reason == ReasonUnknownOpcode:
		e.remedy = "; the broker is older than this client, and does not know the call"
	case e.Status == StatusUnsupported && protocol.ReasonUnknownOpcode.Known(version) == protocol.ReasonNone:
		if flags := rulesBeyondVersion(x, version); len(flags) > 0 { // the broker can only name their numbers
			e.Message = "these group rules need a broker of version 0.13 or later: " + strings.Join(flags, ", ") +
				"; upgrade the broker first"
			e.Detail = 0
		} else {
			e.remedy = "; the broker is older than this client, and may not know the call"
		}
	case x.header.Flags&protocol.FlagCreate == 0:
		if kind, name := missingName(x, e.Status); name != "" {
			e.remedy = fmt.Sprintf(`; to create it, run "leasemq %s create %s", or set Create in leasemq's Go client`, kind, name)
		}
	}
}

// rulesBeyondVersion returns the flags of the group rules in x that a version of the protocol lacks.
func rulesBeyondVersion(x *call, version uint8) (flags []string) {
	var (
		declare protocol.DeclareRequest
		put     protocol.PutRulesRequest
		group   protocol.GroupRequest
		rules   protocol.GroupRules
	)
	body := x.frame.b[protocol.HeaderBytes:]
	switch op := x.op(); {
	case op == protocol.OpDeclare && declare.Decode(body) == nil:
		rules, _ = protocol.RulesOf(append(declare.Profile, declare.Rules...))
	case op == protocol.OpPutRules && put.Decode(body) == nil:
		_, rules, _ = put.Rules()
	case (op == protocol.OpCreateGroup || op == protocol.OpUpdateGroup) && group.Decode(body) == nil:
		rules = group.Rules
	}
	known := rules.Known(version, protocol.FeatureRuleList)
	for _, v := range rules.Values() {
		if rule := protocol.RuleNumbered(v.Number); rule.Get(&known) == 0 {
			flags = append(flags, rule.Flag)
		}
	}
	return flags
}

// missingName returns the topic or group whose absence status reports, if x could have asked for its creation.
func missingName(x *call, status Status) (kind, name string) {
	var (
		send     protocol.SendRequest
		pop      protocol.PopRequest
		join     protocol.JoinTopicRequest
		register protocol.RegisterRequest
	)
	body := x.frame.b[protocol.HeaderBytes:]
	switch op := x.op(); {
	case status == StatusGroupNotFound && op == protocol.OpRegister && register.Decode(body) == nil:
		return "group", register.Group
	case status != StatusTopicNotFound:
	case op == protocol.OpSend && send.Decode(body) == nil:
		return "topic", send.Topic
	case op == protocol.OpPop && pop.Decode(body) == nil:
		return "topic", pop.Topic
	case op == protocol.OpJoinTopic && join.Decode(body) == nil:
		return "topic", join.Topic
	}
	return "", ""
}

// limit formats Detail for the error text, unless Message already contains it.
func (e *StatusError) limit() string {
	switch {
	case e.Detail == 0 || strings.Contains(e.Message, strconv.FormatUint(e.Detail, 10)):
		return ""
	case e.Status == StatusStoreFull && e.Message != "": // the message has it in a larger unit
		return ""
	case e.Reason != ReasonNone: // Detail is the time since the session ended
		return fmt.Sprintf(", %v ago", time.Duration(e.Detail)*time.Millisecond)
	case e.Status == StatusLimitExceeded || e.Status == StatusTooLarge:
		return fmt.Sprintf(", limit %d", e.Detail)
	}
	return fmt.Sprintf(" (%d)", e.Detail)
}

// facts formats Token and Ago for the error text.
func (e *StatusError) facts() (text string) {
	switch {
	case e.Token == 0:
	case e.Reason == ReasonRegranted:
		text += fmt.Sprintf(", as token %d", e.Token)
	case e.Reason == ReasonSettled:
		text += fmt.Sprintf(", by token %d", e.Token)
	default:
		text += fmt.Sprintf(", the newest token is %d", e.Token)
	}
	if e.Ago > 0 {
		text += fmt.Sprintf(", %v ago", e.Ago)
	}
	return text
}

// Unwrap returns the underlying error, if there is one, as when the client itself refused the request.
func (e *StatusError) Unwrap() error { return e.cause }

// Is reports whether target is the error for e's status. It also matches ErrOutcomeUnknown if the status leaves the
// outcome of the operation open.
func (e *StatusError) Is(target error) bool {
	switch target {
	case ErrOutcomeUnknown:
		return e.outcomeUnknown()
	case ErrExists:
		return e.Status == StatusTopicExists || e.Status == StatusGroupExists || e.Status == StatusUserExists
	}
	sentinel := sentinelOf[e.Status]
	return sentinel != nil && sentinel == target
}

func (e *StatusError) outcomeUnknown() bool {
	switch e.Status {
	case StatusStoreFailed, StatusInternal, StatusSeqTooOld:
	default:
		if protocol.Status(e.Status).Advice() != "" { // an unknown status is treated like INTERNAL
			return false
		}
	}
	return !protocol.Opcode(e.Op).Repeatable() && protocol.Opcode(e.Op) != protocol.OpLogin // a refused login has changed nothing
}

// refused converts a validation error of protocol or codec, for a request that was not sent, into a *StatusError.
func refused(op protocol.Opcode, err error) error {
	var known *StatusError
	if errors.As(err, &known) {
		return err
	}
	e := &StatusError{Op: Op(op), Status: StatusInvalid, Message: err.Error(), cause: err}
	var request *protocol.RequestError
	switch {
	case errors.As(err, &request):
		e.Status, e.Message, e.Detail = Status(request.Status), request.Message, request.Detail
	case errors.Is(err, codec.ErrTooLarge):
		e.Status = StatusTooLarge
	}
	return e
}

// invalid returns a *StatusError with the status INVALID, for an invalid argument.
func invalid(op protocol.Opcode, format string, args ...any) error {
	return &StatusError{Op: Op(op), Status: StatusInvalid, Message: fmt.Sprintf(format, args...)}
}

// statusError decodes an error answer.
func statusError(h protocol.Header, body []byte) *StatusError {
	e := &StatusError{Op: Op(h.Opcode), Status: Status(h.Status)}
	var b protocol.ErrorBody
	if protocol.DecodeAnswer(&b, body) == nil {
		e.Message, e.Detail, e.Reason = b.Message, b.Detail, Reason(b.Reason)
	}
	return e
}

var (
	// ErrUserNotFound means that there is no such user.
	ErrUserNotFound = errors.New("leasemq: user not found")
	// ErrUserExists means that the user name is taken. Such an error also matches ErrExists.
	ErrUserExists = errors.New("leasemq: user exists")
)

var (
	// ErrNotLeased means that the message is not leased, or not under the given token. The *StatusError describes its
	// state.
	ErrNotLeased = errors.New("leasemq: no such lease")
	// ErrReleased is the cause of a handler's cancellation when an operator released its lease (admin.ReleaseLease),
	// or when the broker did so because the consumer was stalled (GroupOptions.OnStalled). Another worker will get the
	// message. The cause also matches ErrLeaseLost.
	ErrReleased = errors.New("leasemq: an operator or the broker released the lease")
)
