package grpcapi

import (
	"strings"

	"github.com/leasemq/leasemq/internal/gateway/bridge"
	"github.com/leasemq/leasemq/internal/gateway/wire"
)

var (
	statusOK     = &wire.Status{Code: wire.Code_OK, Text: "OK"}
	errNoMessage = refuse(wire.Code_NO_MESSAGE, "no message is ready")
)

func refuse(code wire.Code, format string, args ...any) error {
	return bridge.Refuse(bridge.Code(code), format, args...)
}

func codeOf(err error) wire.Code { return wire.Code(bridge.CodeOf(err)) }

// statusOf translates an error, or nil, into the status that a client gets.
func statusOf(err error) *wire.Status {
	if err == nil {
		return statusOK
	}
	return &wire.Status{Code: codeOf(err), Text: validText(err.Error())}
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

func topicName(n *wire.Name) (string, error) { return checkName(n, bridge.CheckTopic) }
func groupName(n *wire.Name) (string, error) { return checkName(n, bridge.CheckGroup) }

func checkName(n *wire.Name, check func(string) error) (string, error) {
	if n.GetNamespace() != "" {
		return "", bridge.ErrNamespace
	}
	if err := check(n.GetName()); err != nil {
		return "", err
	}
	return n.Name, nil
}
