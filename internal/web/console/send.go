package console

import (
	"cmp"
	"context"
	"fmt"
	"net/url"
	"strings"
	"time"

	"github.com/leasemq/leasemq/client"
)

// readMessage returns the message that a form describes.
func readMessage(q url.Values) (*client.Message, error) {
	delayMs, err := field{Name: "delay", Label: "delay"}.read(q)
	if err != nil {
		return nil, err
	}
	m := &client.Message{
		Topic: strings.TrimSpace(q.Get("topic")), Body: []byte(q.Get("body")), Tag: q.Get("tag"), Key: q.Get("key"),
		OrderKey: q.Get("order-key"), UniqueKey: q.Get("unique-key"), Delay: time.Duration(delayMs) * time.Millisecond,
	}
	if err := m.Priority.UnmarshalText([]byte(cmp.Or(q.Get("priority"), "normal"))); err != nil {
		return nil, badRequest{err}
	}
	for line := range strings.Lines(q.Get("properties")) {
		if line = strings.TrimSpace(line); line == "" {
			continue
		}
		name, value, ok := strings.Cut(line, "=")
		if !ok {
			return nil, badRequest{fmt.Errorf("a property must be written as name=value, not %q", line)}
		}
		m.Properties = append(m.Properties, client.Property{Name: name, Value: value})
	}
	return m, nil
}

// send sends one message from the form, so that users can try out a topic.
func send(ctx context.Context, broker *client.Client, q url.Values) (any, error) {
	m, err := readMessage(q)
	if err != nil {
		return nil, err
	}
	// The user is waiting for the answer, so the producer does not retry.
	r, err := broker.Producer(client.ProducerOptions{NotIdempotent: true, Compression: client.CompressZstd}).Send(ctx, m)
	if err != nil {
		return nil, err
	}
	return map[string]any{"id": r.ID.String(), "duplicate": r.Duplicate}, nil
}
