package otelleasemq

import (
	"context"
	"errors"
	"net"
	"slices"
	"strconv"
	"strings"

	"go.opentelemetry.io/otel/attribute"
	semconv "go.opentelemetry.io/otel/semconv/v1.44.0"

	"github.com/leasemq/leasemq/client"
)

const (
	system = "leasemq"

	attemptKey  = attribute.Key("messaging.leasemq.attempt")
	failuresKey = attribute.Key("messaging.leasemq.failures")
	taskKey     = attribute.Key("messaging.leasemq.task")
	outcomeKey  = attribute.Key("messaging.leasemq.outcome")
)

// place identifies the destination or the source of messages. group is empty for a producer.
type place struct{ topic, group, addr string }

// placeAttributes are the attributes that spans and metrics of one place have in common.
type placeAttributes struct {
	list []attribute.KeyValue
	set  attribute.Set
}

// maxPlaces limits the cache of attributes, because a producer may be given any number of topics that do not exist.
const maxPlaces = 10_000

// attributesOf returns the attributes of a place. It caches those of the first maxPlaces places.
func (t *telemetry) attributesOf(operation attribute.KeyValue, at place) *placeAttributes {
	if known, ok := t.places.Load(at); ok {
		return known.(*placeAttributes)
	}
	list := []attribute.KeyValue{
		semconv.MessagingSystemKey.String(system), operation, semconv.MessagingOperationName(operation.Value.AsString()),
		semconv.MessagingDestinationName(at.topic),
	}
	if at.group != "" {
		list = append(list, semconv.MessagingConsumerGroupName(at.group))
	}
	host, port, err := net.SplitHostPort(at.addr)
	if err != nil {
		host = at.addr
	}
	list = append(list, semconv.ServerAddress(host))
	if n, err := strconv.Atoi(port); err == nil {
		list = append(list, semconv.ServerPort(n))
	}
	made := &placeAttributes{slices.Clip(list), attribute.NewSet(slices.Clone(list)...)} // NewSet sorts
	if t.kept.Add(1) <= maxPlaces {
		t.places.Store(at, made)
	}
	return made
}

// with returns the attribute set of a measurement, which includes errorType unless that is empty.
func (p *placeAttributes) with(errorType string) attribute.Set {
	if errorType == "" {
		return p.set
	}
	return attribute.NewSet(append(slices.Clone(p.list), semconv.ErrorTypeKey.String(errorType))...)
}

// errorTypes are the values of error.type for errors that have no type of their own.
var errorTypes = []struct {
	err  error
	name string
}{
	{client.ErrLeaseLost, "lease_lost"},
	{client.ErrSessionLost, "session_lost"},
	{client.ErrStalled, "stalled"},
	{client.ErrShutdown, "shutdown"},
	{client.ErrOutcomeUnknown, "outcome_unknown"},
	{client.ErrConnectionLost, "connection_lost"},
	{client.ErrNotConnected, "not_connected"},
	{client.ErrClosed, "closed"},
	{context.DeadlineExceeded, "timeout"},
	{context.Canceled, "canceled"},
}

// errorType returns the value of error.type for err: a status of the broker such as STORE_FULL, a name from errorTypes,
// or the Go type. It returns "" for nil.
func errorType(err error) string {
	if err == nil {
		return ""
	}
	var status *client.StatusError
	if errors.As(err, &status) {
		return status.Status.String()
	}
	for _, x := range errorTypes {
		if errors.Is(err, x.err) {
			return x.name
		}
	}
	return semconv.ErrorType(err).Value.AsString()
}

// withTask returns attributes with the name of a task, unless that is empty. It does not modify their array.
func withTask(tag string, attributes ...attribute.KeyValue) []attribute.KeyValue {
	if tag == "" {
		return attributes
	}
	return append(slices.Clip(attributes), taskKey.String(strings.ToValidUTF8(tag, "\uFFFD")))
}

// commonTag returns the tag that all messages have, or "" if they differ.
func commonTag[M any](messages []M, tagOf func(M) string) (tag string) {
	for i, m := range messages {
		if i == 0 {
			tag = tagOf(m)
		} else if tagOf(m) != tag {
			return ""
		}
	}
	return tag
}
