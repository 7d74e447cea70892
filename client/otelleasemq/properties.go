package otelleasemq

import (
	"context"
	"slices"

	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/plumbing"
)

// Properties carries a trace context in the properties of a message. Use it in code that prepares a message for another
// program to send, as with an outbox:
//
//	otel.GetTextMapPropagator().Inject(ctx, (*otelleasemq.Properties)(&m.Properties))
type Properties []client.Property

var _ propagation.TextMapCarrier = (*Properties)(nil)

// Get returns the value of the first property with that name, or "" if there is none.
func (p *Properties) Get(name string) string {
	if i := p.index(name); i >= 0 {
		return (*p)[i].Value
	}
	return ""
}

// Set changes the first property of that name, or adds one.
func (p *Properties) Set(name, value string) {
	if i := p.index(name); i >= 0 {
		(*p)[i].Value = value
		return
	}
	*p = append(*p, client.Property{Name: name, Value: value})
}

// Keys returns the names of all properties.
func (p *Properties) Keys() []string {
	names := make([]string, len(*p))
	for i := range *p {
		names[i] = (*p)[i].Name
	}
	return names
}

func (p *Properties) index(name string) int {
	return slices.IndexFunc(*p, func(x client.Property) bool { return x.Name == name })
}

// senderOf returns the span context in the properties of a message. The result is invalid if there is none.
func (t *telemetry) senderOf(properties []client.Property) trace.SpanContext {
	if len(properties) == 0 {
		return trace.SpanContext{}
	}
	ctx := t.propagator.Extract(context.Background(), (*Properties)(&properties))
	return trace.SpanContextFromContext(ctx)
}

// baggageName is the only field of the common propagators that does not identify a trace.
const baggageName = "baggage"

// withContext returns a copy of m with the properties in carried. fields lists all fields of the propagator. It returns
// m itself if m already has a trace context, or has no room for one. It never modifies m.
func withContext(m *client.Message, carried Properties, fields []string) *client.Message {
	if own := Properties(m.Properties); len(own) > 0 {
		has := func(name string) bool { return own.index(name) >= 0 }
		if slices.ContainsFunc(fields, func(name string) bool { return name != baggageName && has(name) }) {
			return m
		}
		carried = slices.DeleteFunc(slices.Clone(carried), func(p client.Property) bool { return has(p.Name) })
	}
	if len(carried) == 0 || !plumbing.HasRoomFor(m, carried...) {
		return m
	}
	sent := *m
	sent.Properties = slices.Concat(m.Properties, carried)
	return &sent
}
