package httpapi

import (
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/internal/text/tracecontext"
)

var sendParameters = []string{
	"tag", "key", "order_key", "unique_key", "priority", "delay", "at", "start_within", "invisible", "property", "create",
	"wait", "group", "replace",
}

// sent describes a message that is stored.
type sent struct {
	ID        string `json:"id"`
	Duplicate bool   `json:"duplicate"`
	DelayedID string `json:"delayed_id,omitempty"`
}

// sendAnswer is the response to a send that does not wait for its job.
type sendAnswer struct {
	*sent
	Differs []string `json:"differs,omitempty"` // the parts in which a duplicate is known to differ from the first message
}

func sentOf(r *client.SendResult) *sent {
	s := &sent{ID: r.ID.String(), Duplicate: r.Duplicate}
	if id, delayed := r.Delayed(); delayed {
		s.DelayedID = id.String()
	}
	return s
}

// send stores the request's body as one message. With the parameter wait, it then waits for the job's result.
func (x *exchange) send() error {
	m, err := x.message()
	if err != nil {
		return err
	}
	x.traceContext().AddTo(&m)
	waits, group := x.query.Has("wait"), x.query.Get("group")
	wait, err := x.wait()
	if err != nil {
		return err
	}
	if !waits && group != "" {
		return invalid("the parameter group needs the parameter wait: every group that reads the topic gets the message")
	}
	result, differs, err := x.store(m, waits)
	if err != nil {
		return err
	}
	job := client.JobRef{Topic: x.topic, Group: group, ID: result.ID}
	if waits {
		job.Delayed, _ = result.Delayed()
		x.awaitSent(job, wait)
		return nil
	}
	user, _, _ := x.r.BasicAuth()
	job.Group = x.server.opts.DefaultGroup(x.topic, user)
	x.setLocation(job)
	status := http.StatusCreated
	if result.Duplicate {
		status = http.StatusOK
	}
	x.writeJSON(status, sendAnswer{sentOf(&result), differs})
	return nil
}

// traceContext returns the trace context in the request's headers. Several lines of traceparent make it malformed.
func (x *exchange) traceContext() tracecontext.Context {
	header := x.r.Header
	return tracecontext.Parse(strings.Join(header["Traceparent"], ","), strings.Join(header["Tracestate"], ","))
}

// setLocation sets the path of a job. Its group is a part of the path, because callers append /result and the like.
func (x *exchange) setLocation(job client.JobRef) {
	path := "/v1/topics/" + url.PathEscape(job.Topic)
	if job.Group != "" {
		path += "/groups/" + url.PathEscape(job.Group)
	}
	x.w.Header().Set("Location", path+"/messages/"+job.ID.String())
}

// store sends m with the request's body. If the caller wants to wait for the job, store first checks that it can.
// Otherwise it also returns the parts in which a duplicate differs from the first message.
func (x *exchange) store(m client.Message, waits bool) (result client.SendResult, differs []string, err error) {
	producer, err := x.producer()
	if err != nil {
		return result, nil, err
	}
	defer x.releaseBody()
	if m.Body, err = x.readBody(codec.MaxDecompressed); err != nil {
		return result, nil, err
	}
	ctx, cancel := x.brokerContext()
	defer cancel()
	if waits {
		if err := plumbing.CheckWait(ctx, x.login.client, x.topic, x.query.Get("group")); err != nil {
			return result, nil, err
		}
	}
	if m.Replace && x.r.Header[idempotencyHeader] != nil {
		results, err := x.replaceOnce(ctx, &m)
		if err != nil {
			return result, nil, err
		}
		return results[0], nil, results[0].Err
	}
	if result, err = producer.Send(ctx, &m); err != nil || !result.Duplicate {
		return result, nil, err
	}
	x.w.Header().Set(duplicateHeader, "true")
	switch {
	case x.r.Header[idempotencyHeader] == nil:
	case waits:
		err = x.checkSameJob(ctx, &result, &m)
	default:
		differs = x.knownDifferences(ctx, &result, &m)
	}
	return result, differs, err
}

// message returns the message that the parameters describe, without its body.
func (x *exchange) message() (m client.Message, err error) {
	q := x.query
	m = client.Message{Topic: x.topic, Tag: q.Get("tag"), Key: q.Get("key"), OrderKey: q.Get("order_key")}
	if m.Replace, err = x.boolean("replace"); err != nil {
		return m, err
	}
	if m.Replace {
		m.UniqueKey, err = x.keyToReplace()
	} else {
		m.UniqueKey, err = x.uniqueKey()
	}
	if err != nil || len(q) == 0 {
		return m, err
	}
	if q.Has("priority") && m.Priority.UnmarshalText([]byte(q.Get("priority"))) != nil {
		return m, invalid("the parameter priority must be high, normal or low")
	}
	for name, field := range map[string]*time.Duration{"delay": &m.Delay, "start_within": &m.StartWithin, "invisible": &m.Invisible} {
		if *field, err = x.duration(name); err != nil {
			return m, err
		}
	}
	if q.Has("at") {
		if q.Has("delay") {
			return m, invalid("the parameters delay and at cannot be combined")
		}
		if m.DeliverAt, err = parseTime(q.Get("at")); err != nil {
			return m, invalid("the parameter at is invalid: %v; in a URL, write + as %%2B", err)
		}
	}
	m.Properties, err = parseProperties(q["property"])
	if q.Get("priority") == "normal" && q.Has("create") { // the broker gives a new topic priorities if it sees one
		m.Properties = slices.Insert(m.Properties, 0, client.Property{Name: codec.PropertyPriority, Value: "normal"})
	}
	return m, err
}

func parseProperties(values []string) (list []client.Property, err error) {
	if len(values) > codec.MaxProperties {
		return nil, tooLarge("a message may have at most %d properties", codec.MaxProperties)
	}
	for _, text := range values {
		name, value, ok := strings.Cut(text, "=")
		switch {
		case !ok || name == "":
			return nil, invalid("the parameter property must be NAME=VALUE, as in property=color=red")
		case slices.ContainsFunc(list, func(p client.Property) bool { return p.Name == name }):
			return nil, invalid("the property %.64q is given twice", name)
		}
		list = append(list, client.Property{Name: name, Value: value})
	}
	return list, nil
}
