// Package tracecontext carries a W3C trace context between message properties, HTTP headers and environment variables.
package tracecontext

import (
	"regexp"
	"slices"
	"strings"

	"github.com/leasemq/leasemq/client"
)

// ParentName and StateName are the names of the message properties and of the HTTP headers. ParentEnv and StateEnv are
// the variables that OpenTelemetry defines for child processes.
const (
	ParentName, StateName = "traceparent", "tracestate"
	ParentEnv, StateEnv   = "TRACEPARENT", "TRACESTATE"
)

// Context is a well-formed trace context. The zero value means that there is none.
type Context struct{ Parent, State string }

var parentForm = regexp.MustCompile(`^00-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2}$`)

// Parse returns the zero Context if parent is malformed. It drops a state that is not printable ASCII.
func Parse(parent, state string) Context {
	if parent == "" || !parentForm.MatchString(parent) {
		return Context{}
	}
	if strings.ContainsFunc(state, func(r rune) bool { return r != '\t' && (r < ' ' || r > '~') }) {
		state = ""
	}
	return Context{parent, state}
}

// AddTo stores the context in m, unless m already has one or has no room for it.
func (c Context) AddTo(m *client.Message) {
	isContext := func(p client.Property) bool { return p.Name == ParentName || p.Name == StateName }
	if c.Parent == "" || slices.ContainsFunc(m.Properties, isContext) {
		return
	}
	list := []client.Property{{Name: ParentName, Value: c.Parent}}
	if c.State != "" {
		list = append(list, client.Property{Name: StateName, Value: c.State})
	}
	if m.HasRoomFor(list...) {
		m.Properties = append(m.Properties, list...)
	}
}
