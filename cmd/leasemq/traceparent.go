package main

import (
	"regexp"
	"slices"

	"github.com/leasemq/leasemq/client"
)

// traceparent and tracestate are the property names that W3C Trace Context defines.
const traceparent, tracestate = "traceparent", "tracestate"

var traceparentForm = regexp.MustCompile(`^00-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2}$`)

// traceContext returns the trace context in TRACEPARENT and TRACESTATE, which otel-cli and CI systems set for the
// programs that they start. It returns nil if TRACEPARENT is missing or malformed.
func (a *app) traceContext() []client.Property {
	parent := a.env.Get("TRACEPARENT")
	if !traceparentForm.MatchString(parent) {
		return nil
	}
	list := []client.Property{{Name: traceparent, Value: parent}}
	if state := a.env.Get("TRACESTATE"); state != "" {
		list = append(list, client.Property{Name: tracestate, Value: state})
	}
	return list
}

// addTrace adds a trace context to m, unless m already has one or has no room for it.
func addTrace(m *client.Message, context []client.Property) {
	has := func(p client.Property) bool { return p.Name == traceparent || p.Name == tracestate }
	if len(context) > 0 && !slices.ContainsFunc(m.Properties, has) && m.HasRoomFor(context...) {
		m.Properties = append(m.Properties, context...)
	}
}
