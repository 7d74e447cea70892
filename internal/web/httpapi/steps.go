package httpapi

import (
	"errors"
	"net/http"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/messagejson"
	"github.com/leasemq/leasemq/internal/admin/summary"
	"github.com/leasemq/leasemq/protocol"
)

// signaled is the response to a signal that the job has.
type signaled struct {
	Duplicate bool `json:"duplicate"`
}

// signal stores the request's body as a signal.
func (x *exchange) signal() error {
	duplicate, err := x.storeSignal()
	switch {
	case err != nil && !errors.Is(err, client.ErrSignalDiffers):
		return err
	case duplicate:
		x.writeJSON(http.StatusOK, signaled{true})
	default:
		x.writeJSON(http.StatusCreated, signaled{false})
	}
	return nil
}

func (x *exchange) storeSignal() (duplicate bool, err error) {
	job := client.JobRef{Topic: x.topic, Group: x.query.Get("group"), UniqueKey: x.r.PathValue("unique_key")}
	if job.UniqueKey == "" {
		if job, err = x.job(); err != nil {
			return false, err
		}
	}
	defer x.releaseBody()
	value, err := x.readBody(protocol.MaxStepValueBytes)
	if err != nil {
		return false, err
	}
	if value, err = summary.SignalValue(value); err != nil {
		return false, invalid("%v", err)
	}
	ctx, cancel := x.brokerContext()
	defer cancel()
	return x.login.client.SignalWithKey(ctx, job, x.r.PathValue("signal"), x.query.Get("key"), value)
}

// A job can have 64 MiB of values. If they exceed maxStepValuesBytes, a list has only cutStepValueBytes of each.
const maxStepValuesBytes, cutStepValueBytes = 4 << 20, 256

// stepList is the response with the steps of a job.
type stepList struct {
	Steps []messagejson.Step `json:"steps"`
}

func (x *exchange) listSteps() error {
	steps, err := x.readSteps()
	if err != nil {
		return err
	}
	list := messagejson.Steps("", &summary.Steps{List: summary.NestSteps(steps)})
	x.writeJSON(http.StatusOK, stepList{append([]messagejson.Step{}, list...)})
	return nil
}

func (x *exchange) readSteps() ([]client.Step, error) {
	job, err := x.job()
	if err != nil {
		return nil, err
	}
	ctx, cancel := x.brokerContext()
	defer cancel()
	if _, err := x.find(ctx, job); err != nil { // it tells a missing right from a missing message
		return nil, err
	}
	if x.server.lookups.Acquire(ctx, 1) != nil {
		return nil, errMemory
	}
	defer x.server.lookups.Release(1)
	stored, err := x.login.client.ListSteps(ctx, client.StepsOptions{Job: job, MaxValueBytes: cutStepValueBytes})
	total, largest := 0, 0
	for _, s := range stored.Steps {
		total, largest = total+s.ValueBytes, max(largest, s.ValueBytes)
	}
	if largest > cutStepValueBytes && total <= maxStepValuesBytes {
		stored, err = x.login.client.ListSteps(ctx, client.StepsOptions{Job: job})
	}
	return stored.Steps, err
}
