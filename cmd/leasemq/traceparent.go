package main

import (
	"regexp"
	"slices"

	"github.com/leasemq/leasemq/client"
)

// The names of the W3C for a trace context in properties.
const traceparent, tracestate = "traceparent", "tracestate"

var traceparentForm = regexp.MustCompile(`^00-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2}$`)

// traceContext is the trace context of the environment, where otel-cli, CI systems and others leave it for the programs
// that they start. What has another form is not passed on.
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

// addTrace gives m a trace context, unless it has one, or no room.
func addTrace(m *client.Message, context []client.Property) {
	has := func(p client.Property) bool { return p.Name == traceparent || p.Name == tracestate }
	if len(context) > 0 && !slices.ContainsFunc(m.Properties, has) && m.HasRoomFor(context...) {
		m.Properties = append(m.Properties, context...)
	}
}
