package httpapi

import (
	"net/http"

	"github.com/leasemq/leasemq/client"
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
	case err != nil:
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
	return x.login.client.Signal(ctx, job, x.r.PathValue("signal"), value)
}
