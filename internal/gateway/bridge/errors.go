package bridge

import (
	"context"
	"errors"
	"fmt"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

// Code is the kind of an error. Its values are the status codes of RocketMQ 5, which the log and the metrics show.
type Code int32

// The codes below Internal mean that the request was refused. The others mean that it has failed.
const (
	BadRequest         Code = 40000
	BadTopic           Code = 40002
	BadGroup           Code = 40003
	BadTag             Code = 40004
	BadMessageGroup    Code = 40006
	BadProperty        Code = 40007
	BadTransaction     Code = 40008
	BadMessageID       Code = 40009
	BadFilter          Code = 40010
	BadLease           Code = 40011
	BadDeliveryTime    Code = 40012
	BadHandle          Code = 40013
	KindConflict       Code = 40014
	Unauthorized       Code = 40100
	Forbidden          Code = 40300
	NoMessage          Code = 40401
	NoTopic            Code = 40402
	NoGroup            Code = 40403
	BodyTooLarge       Code = 41301
	Throttled          Code = 42900
	PropertiesTooLarge Code = 43101
	Internal           Code = 50001
	Unavailable        Code = 50002
	Timeout            Code = 50400
)

// IsRefusal reports whether the client or the operator has to change something before the request can succeed.
func (c Code) IsRefusal() bool { return c < Internal && c != NoMessage }

// ErrNamespace refuses a request that names a namespace.
var ErrNamespace = Refuse(BadRequest,
	"namespaces are not supported: leave the namespace empty, and put a prefix into the names of topics and groups")

// refusal is an error for which the gateway has chosen the status code.
type refusal struct {
	code Code
	text string
}

func (r *refusal) Error() string { return r.text }

// Refuse returns an error with a code.
func Refuse(code Code, format string, args ...any) error {
	return &refusal{code, fmt.Sprintf(format, args...)}
}

var codeOfStatus = map[protocol.Status]Code{
	protocol.Invalid:           BadRequest,
	protocol.TooLarge:          BodyTooLarge,
	protocol.LimitExceeded:     Throttled,
	protocol.Throttled:         Throttled,
	protocol.StoreFull:         Throttled,
	protocol.TopicNotFound:     NoTopic,
	protocol.GroupNotFound:     NoGroup,
	protocol.FilterConflict:    BadFilter,
	protocol.GroupModeConflict: BadGroup,
	protocol.RenewLimit:        BadLease,
	protocol.LoginRequired:     Unauthorized,
	protocol.LoginFailed:       Unauthorized,
	protocol.NotAllowed:        Forbidden,
	protocol.Draining:          Unavailable,
	protocol.StoreFailed:       Unavailable,

	// BadHandle is the only error after which push consumers stop repeating an ack.
	protocol.InvalidReceipt: BadHandle,
	protocol.Stale:          BadHandle,
	protocol.AlreadySettled: BadHandle,
}

// CodeOf classifies an error of this package or of package client.
func CodeOf(err error) Code {
	if r, ok := errors.AsType[*refusal](err); ok {
		return r.code
	}
	if code, ok := codeOfStatus[BrokerStatus(err)]; ok {
		return code
	}
	switch {
	case errors.Is(err, client.ErrLoginRequired), errors.Is(err, client.ErrLoginFailed):
		return Unauthorized
	case errors.Is(err, client.ErrThrottled):
		return Throttled
	case errors.Is(err, client.ErrNotConnected), errors.Is(err, client.ErrConnectionLost),
		errors.Is(err, client.ErrClosed):
		return Unavailable
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled):
		return Timeout
	}
	return Internal
}

// isTemporary reports whether a request has failed, but may succeed later without a change.
func isTemporary(err error) bool {
	return err != nil && (CodeOf(err) == Throttled || !CodeOf(err).IsRefusal())
}

// BrokerStatus returns the broker's status in err, or OK if err has none.
func BrokerStatus(err error) protocol.Status {
	if e, ok := errors.AsType[*client.StatusError](err); ok {
		return protocol.Status(e.Status)
	}
	return protocol.OK
}

// CheckTopic refuses an invalid name of a topic.
func CheckTopic(name string) error { return checkName(name, "topic", BadTopic) }

// CheckGroup refuses an invalid name of a group.
func CheckGroup(name string) error { return checkName(name, "group", BadGroup) }

func checkName(name, kind string, code Code) error {
	if err := protocol.CheckExistingName(kind, name); err != nil {
		return Refuse(code, "%v", err)
	}
	return nil
}
