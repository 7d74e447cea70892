package gateway

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/gateway/wire"
	"github.com/leasemq/leasemq/protocol"
)

// refusal is an error for which the gateway has chosen the status code.
type refusal struct {
	code wire.Code
	text string
}

func (r *refusal) Error() string { return r.text }

func refuse(code wire.Code, format string, args ...any) error {
	return &refusal{code, fmt.Sprintf(format, args...)}
}

var (
	statusOK     = &wire.Status{Code: wire.Code_OK, Text: "OK"}
	errNoMessage = refuse(wire.Code_NO_MESSAGE, "no message is ready")
	errNamespace = refuse(wire.Code_BAD_REQUEST,
		"namespaces are not supported: leave the namespace empty, and put a prefix into the names of topics and groups")
)

var codeOfStatus = map[protocol.Status]wire.Code{
	protocol.Invalid:           wire.Code_BAD_REQUEST,
	protocol.TooLarge:          wire.Code_BODY_TOO_LARGE,
	protocol.LimitExceeded:     wire.Code_THROTTLED,
	protocol.Throttled:         wire.Code_THROTTLED,
	protocol.StoreFull:         wire.Code_THROTTLED,
	protocol.TopicNotFound:     wire.Code_NO_TOPIC,
	protocol.GroupNotFound:     wire.Code_NO_GROUP,
	protocol.FilterConflict:    wire.Code_BAD_FILTER,
	protocol.GroupModeConflict: wire.Code_BAD_GROUP,
	protocol.RenewLimit:        wire.Code_BAD_LEASE,
	protocol.LoginRequired:     wire.Code_UNAUTHORIZED,
	protocol.LoginFailed:       wire.Code_UNAUTHORIZED,
	protocol.NotAllowed:        wire.Code_FORBIDDEN,
	protocol.Draining:          wire.Code_UNAVAILABLE,
	protocol.StoreFailed:       wire.Code_UNAVAILABLE,

	// BAD_HANDLE is the only error after which push consumers stop repeating an ack.
	protocol.InvalidReceipt: wire.Code_BAD_HANDLE,
	protocol.Stale:          wire.Code_BAD_HANDLE,
	protocol.AlreadySettled: wire.Code_BAD_HANDLE,
}

// statusOf translates an error, or nil, into the status that a client gets.
func statusOf(err error) *wire.Status {
	if err == nil {
		return statusOK
	}
	return &wire.Status{Code: codeOf(err), Text: validText(err.Error())}
}

func codeOf(err error) wire.Code {
	if r, ok := errors.AsType[*refusal](err); ok {
		return r.code
	}
	if code, ok := codeOfStatus[brokerStatus(err)]; ok {
		return code
	}
	switch {
	case errors.Is(err, client.ErrLoginRequired), errors.Is(err, client.ErrLoginFailed):
		return wire.Code_UNAUTHORIZED
	case errors.Is(err, client.ErrThrottled):
		return wire.Code_THROTTLED
	case errors.Is(err, client.ErrNotConnected), errors.Is(err, client.ErrConnectionLost),
		errors.Is(err, client.ErrClosed):
		return wire.Code_UNAVAILABLE
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled):
		return wire.Code_TIMEOUT
	}
	return wire.Code_INTERNAL
}

// brokerStatus returns the broker's status in err, or OK if err has none.
func brokerStatus(err error) protocol.Status {
	if e, ok := errors.AsType[*client.StatusError](err); ok {
		return e.Status
	}
	return protocol.OK
}

// combine adds the status of an entry to the status of its reply, which is nil before the first entry.
func combine(reply, entry *wire.Status) *wire.Status {
	if reply == nil || reply.Code == entry.Code {
		return entry
	}
	return &wire.Status{Code: wire.Code_MIXED, Text: "the entries have different results"}
}

// validText replaces invalid UTF-8, which would make a whole reply impossible to encode.
func validText(s string) string { return strings.ToValidUTF8(s, "\uFFFD") }

func topicName(n *wire.Name) (string, error) { return checkName(n, "topic", wire.Code_BAD_TOPIC) }
func groupName(n *wire.Name) (string, error) { return checkName(n, "group", wire.Code_BAD_GROUP) }

func checkName(n *wire.Name, kind string, code wire.Code) (string, error) {
	if n.GetNamespace() != "" {
		return "", errNamespace
	}
	if err := protocol.CheckExistingName(kind, n.GetName()); err != nil {
		return "", refuse(code, "%v", err)
	}
	return n.Name, nil
}
