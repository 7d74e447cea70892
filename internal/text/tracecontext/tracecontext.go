// Package tracecontext carries a W3C trace context between message properties, HTTP headers and environment variables.
package tracecontext

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/plumbing"
)

// ParentName and StateName are the names of the message properties and of the HTTP headers. ParentEnv and StateEnv are
// the variables that OpenTelemetry defines for child processes.
const (
	ParentName, StateName = "traceparent", "tracestate"
	ParentEnv, StateEnv   = "TRACEPARENT", "TRACESTATE"
)

// Context is a well-formed trace context. The zero value means that there is none.
type Context struct{ Parent, State string }

// parentForm captures the version, the trace id, the parent id, the flags, and the start of any further fields.
var parentForm = regexp.MustCompile(`^([0-9a-f]{2})-([0-9a-f]{32})-([0-9a-f]{16})-([0-9a-f]{2})(-|$)`)

// Parse returns the zero Context if parent is malformed or has an id of zeros. It converts a later version to version 00,
// as the specification demands of a program that passes the context on. It drops a state that is not printable ASCII.
func Parse(parent, state string) Context {
	found := parentForm.FindStringSubmatch(parent)
	if found == nil || strings.Contains(parent, ",") { // a comma joins several headers
		return Context{}
	}
	version, traceID, parentID, flags, hasMore := found[1], found[2], found[3], found[4], found[5] != ""
	if version == "ff" || version == "00" && hasMore || isZero(traceID) || isZero(parentID) {
		return Context{}
	}
	if version != "00" {
		parent = "00-" + traceID + "-" + parentID + "-" + knownFlags(flags)
	}
	if strings.ContainsFunc(state, func(r rune) bool { return r != '\t' && (r < ' ' || r > '~') }) {
		state = ""
	}
	return Context{parent, state}
}

func isZero(id string) bool { return strings.Trim(id, "0") == "" }

// knownFlags clears the flags that version 00 does not define. It keeps "sampled" and "random trace id".
func knownFlags(flags string) string {
	bits, _ := strconv.ParseUint(flags, 16, 8) // parentForm has checked the digits
	return fmt.Sprintf("%02x", bits&0x03)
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
	if plumbing.HasRoomFor(m, list...) {
		m.Properties = append(m.Properties, list...)
	}
}
