package httpapi

import (
	"cmp"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/text/nearest"
	"github.com/leasemq/leasemq/internal/text/timetext"
	"github.com/leasemq/leasemq/protocol"
)

// maxWait is the limit of the parameter wait.
const maxWait = 5 * time.Minute

// parseURL sets x.topic and x.query. A parameter that is not in known is an error, so that a misspelled unique_key
// cannot cause duplicates.
func (x *exchange) parseURL(known []string) (err error) {
	x.topic = x.r.PathValue("topic")
	if err := protocol.CheckExistingName("topic", x.topic); err != nil {
		_, why := protocol.Refusal(err)
		return invalid("%s", why.Message)
	}
	if x.r.URL.RawQuery == "" {
		return nil
	}
	if x.query, err = url.ParseQuery(x.r.URL.RawQuery); err != nil {
		return invalid("the query cannot be parsed: %v", err)
	}
	for name, values := range x.query {
		switch {
		case !slices.Contains(known, name):
			return unknownParameter(name, known)
		case len(values) > 1 && name != "property":
			return invalid("the parameter %s is given %d times", name, len(values))
		}
	}
	return nil
}

func unknownParameter(name string, known []string) error {
	const mostShown = 64
	name = name[:min(len(name), mostShown)]
	if len(known) == 0 {
		return invalid("unknown parameter %q: this route has no parameters", name)
	}
	if near, ok := nearest.Of(name, known); ok {
		return invalid("unknown parameter %q: did you mean %s?", name, near)
	}
	return invalid("unknown parameter %q: this route has %s", name, strings.Join(known, ", "))
}

// duration returns a parameter that is a duration, or 0 if it is not given.
func (x *exchange) duration(name string) (time.Duration, error) {
	if !x.query.Has(name) {
		return 0, nil
	}
	d, err := parseDuration(x.query.Get(name))
	if err == nil && d < 0 && name != "delay" { // a negative delay means now
		err = timetext.ErrDuration
	}
	if err != nil {
		return 0, invalid("the parameter %s is invalid: %v", name, err)
	}
	return d, nil
}

func parseDuration(s string) (time.Duration, error) { return timetext.Duration(s) }

// parseTime parses a delivery time. A time without a zone is in UTC, so that it means the same on every node.
func parseTime(s string) (time.Time, error) { return timetext.Future(s, time.Now().UTC()) }

// wait returns the parameter wait.
func (x *exchange) wait() (time.Duration, error) {
	wait, err := x.duration("wait")
	if wait > maxWait {
		return 0, invalid("the parameter wait may be at most 5m; repeat the request to wait longer")
	}
	return wait, err
}

// boolean returns a parameter that is true or false, or false if it is not given.
func (x *exchange) boolean(name string) (bool, error) {
	if !x.query.Has(name) {
		return false, nil
	}
	value, err := strconv.ParseBool(x.query.Get(name))
	if err != nil {
		return false, invalid("the parameter %s must be true or false", name)
	}
	return value, nil
}

// producer returns the producer that the parameter create selects.
func (x *exchange) producer() (*client.Producer, error) {
	create, err := x.boolean("create")
	if create {
		return x.login.creator, nil
	}
	return x.login.producer, err
}

// job returns the job that the path and the parameter group name. The path has a message id or a delayed id.
func (x *exchange) job() (client.JobRef, error) {
	job, id := client.JobRef{Topic: x.topic, Group: cmp.Or(x.query.Get("group"), x.r.PathValue("group_name"))}, x.r.PathValue("id")
	var err error
	if job.ID, err = client.ParseMessageID(id); err == nil {
		return job, nil
	}
	if job.Delayed, err = client.ParseDelayedID(id); err != nil {
		return job, invalid("%.64q is not a message id like 6553f100-0000000000000f80", id)
	}
	job.ID = job.Delayed.ID
	return job, nil
}
