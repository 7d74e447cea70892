package attempt

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strconv"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
)

// Key returns the idempotency key of the step with a name, as a UUID. With an empty name, it is the key of the job itself.
//
// The key of a child derives from its parent's step instead of its own id, so it stays the same if a restore makes the
// parent send the child again.
func Key(d *client.Delivery, name string) string { return keyOf(d, name) }

// Key is like the function Key for a step that has begun, but the key changes when an operator rewinds the job. A provider
// would otherwise ignore a second reservation after the first was released.
func (a *Attempt) Key(parts ...string) string {
	if n := a.Rewinds(); n > 0 {
		parts = append(parts, "rewinds", strconv.Itoa(n))
	}
	return keyOf(a.d, parts...)
}

// Rewinds returns how often the job was retried from a step. It is known once a step has begun.
func (a *Attempt) Rewinds() int {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.rewinds
}

func keyOf(d *client.Delivery, parts ...string) string {
	identity, ok := d.Property(codec.PropertyStepKey)
	if !ok {
		identity = d.ID.String()
	}
	return hashKey(append([]string{identity, d.Group()}, parts...)...)
}

func hashKey(parts ...string) string {
	h := sha256.New()
	for _, part := range parts {
		fmt.Fprintf(h, "%d:%s", len(part), part)
	}
	b := h.Sum(nil)
	b[6], b[8] = b[6]&0x0f|0x80, b[8]&0x3f|0x80 // version 8 of RFC 9562
	return fmt.Sprintf("%x-%x-%x-%x-%x", b[:4], b[4:6], b[6:8], b[8:10], b[10:16])
}

// childOf returns a copy of m that names its parent and its step. A child without a trace context gets its parent's.
func (a *Attempt) childOf(m *client.Message, name, key string) *client.Message {
	child := *m
	child.Properties = slices.DeleteFunc(slices.Clone(m.Properties), func(p client.Property) bool {
		return p.Name == codec.PropertyParent || p.Name == codec.PropertyStepKey
	})
	if !slices.ContainsFunc(child.Properties, func(p client.Property) bool { return p.Name == traceProperties[0] }) {
		for _, name := range traceProperties {
			if value, ok := a.d.Property(name); ok {
				child.Properties = append(child.Properties, client.Property{Name: name, Value: value})
			}
		}
	}
	child.Properties = append(child.Properties,
		client.Property{Name: codec.PropertyParent, Value: a.d.ID.String()},
		client.Property{Name: codec.PropertyStepKey, Value: a.Key(name, key)})
	return &child
}

var traceProperties = [...]string{"traceparent", "tracestate"}
