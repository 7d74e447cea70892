package httpapi

import (
	"context"
	"errors"
	"fmt"
	"net/http"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/messagejson"
	"github.com/leasemq/leasemq/internal/admin/summary"
)

// maxLookups limits the messages that the server reads at once, because each may have 16 MiB before its size is known.
const maxLookups = 4

// show responds with a message and its state in each group.
func (x *exchange) show() error {
	response, err := x.readStatus()
	if err != nil {
		return err
	}
	x.write(http.StatusOK, jsonType, response)
	return nil
}

func (x *exchange) readStatus() ([]byte, error) {
	ctx, cancel := x.brokerContext()
	defer cancel()
	job, err := x.job()
	if err != nil {
		return nil, err
	}
	m, err := x.find(ctx, job)
	if err != nil {
		return nil, err
	}
	if x.server.lookups.Acquire(ctx, 1) != nil {
		return nil, errMemory
	}
	defer x.server.lookups.Release(1)
	details, err := messagejson.ReadDetails(ctx, x.login.client, m)
	if err == nil {
		err = ctx.Err() // ReadDetails leaves out a body that it could not read in time
	}
	if err != nil {
		return nil, err
	}
	return encode(details.Status()), nil
}

// cancel cancels a job in one group, or in all groups that read its topic.
func (x *exchange) cancel() error {
	ctx, cancel := x.brokerContext()
	defer cancel()
	job, err := x.job()
	if err != nil {
		return err
	}
	job.Group = x.query.Get("group") // the group in the path is only for waiting
	// The right to cancel does not include the right to look.
	if _, err = x.find(ctx, job); err != nil && !errors.Is(err, client.ErrNotAllowed) {
		return err
	}
	answer, err := messagejson.Cancellations(x.login.client.CancelJob(ctx, job))
	if err != nil {
		return err
	}
	x.writeJSON(http.StatusOK, answer)
	return nil
}

// locate returns the place and the state of a message in any topic.
func (x *exchange) locate(ctx context.Context, job client.JobRef) (*client.MessageStatus, error) {
	return x.login.client.FindJob(ctx, client.JobRef{ID: job.ID, Delayed: job.Delayed})
}

// find returns the message of a job, provided that it belongs to the path's topic.
func (x *exchange) find(ctx context.Context, job client.JobRef) (*client.MessageStatus, error) {
	m, err := x.locate(ctx, job)
	if err == nil && m.Topic == x.topic || err != nil && !errors.Is(err, client.ErrMessageNotFound) {
		return m, err
	}
	// A search by id hides the messages that the user may not see. A search by key names the topic, so it tells a missing
	// right or a missing topic from a missing message.
	if _, err = x.login.client.FindJob(ctx, client.JobRef{Topic: x.topic, UniqueKey: "any key"}); err == nil || errors.Is(err, client.ErrMessageNotFound) {
		err = fmt.Errorf("%w: the topic %s has no message %s", client.ErrMessageNotFound, x.topic, job.ID)
	}
	return nil, summary.ExplainJobNotFound(ctx, x.login.client, job, err, "the route /result returns")
}
