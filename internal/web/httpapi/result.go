package httpapi

import (
	"cmp"
	"context"
	"net/http"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/messagejson"
	"github.com/leasemq/leasemq/internal/admin/summary"
	"github.com/leasemq/leasemq/internal/system/clienthook"
)

// lateTime is how long after the end of its wait a request still waits for the broker's answer.
const lateTime = time.Second

// openJob is the body of the status 202.
type openJob struct {
	ID          string `json:"id"`
	State       string `json:"state"`
	Message     string `json:"message,omitempty"` // why the wait ended early
	Holdup      string `json:"holdup,omitempty"`
	HoldupCause string `json:"holdup_cause,omitempty"`
	Step        string `json:"step,omitempty"`   // that a suspended job waits for
	Reason      string `json:"reason,omitempty"` // of a postponement
}

// endedJob is the body of the status 409. That is not a 5xx, because proxies and HTTP libraries repeat such requests.
type endedJob struct {
	Code    string `json:"code"`
	Message string `json:"message"`
	ID      string `json:"id"`
	Ending  string `json:"ending"`
	Error   string `json:"error"`
	messagejson.LastRun
}

// result responds with the result of a job, after waiting for it if the request says so.
func (x *exchange) result() error {
	job, err := x.job()
	if err != nil {
		return err
	}
	wait, err := x.wait()
	if err != nil {
		return err
	}
	view, err := x.awaitJob(job, wait)
	if err == nil {
		x.writeJob(&view)
		return nil
	}
	// A job that was open remains so for the caller if only the broker has gone away.
	if e := x.classify(err); view.State != "" && e.status == http.StatusServiceUnavailable {
		x.writeOpen(job, view.State, e)
		return nil
	}
	return err
}

// awaitSent responds like result, for a message that the request has just stored. It reports every failure with the
// status 202, because an error would invite the caller to send the message again.
func (x *exchange) awaitSent(job client.JobRef, wait time.Duration) {
	view, err := x.awaitJob(job, wait)
	job.Group = cmp.Or(view.Group, job.Group)
	x.setLocation(job)
	if err == nil {
		x.writeJob(&view)
		return
	}
	view.State = cmp.Or(view.State, "unknown")
	e := x.classify(err)
	if e == errUnknown { // this concerns the wait, not the send
		e = errUnavailable
	}
	x.writeOpen(job, view.State, e)
}

// awaitJob returns a job when it has ended or wait has passed. After an error, it returns the job as it was before the
// wait, or the zero value if the job could not be read at all.
func (x *exchange) awaitJob(job client.JobRef, wait time.Duration) (client.JobView, error) {
	deadline := time.Now().Add(wait)
	first, err := x.readJob(job)
	if err != nil || first.Ending != "" || time.Until(deadline) <= 0 {
		return first, err
	}
	ctx, stop := x.server.untilShutdown(x.r.Context())
	defer stop()
	ctx, cancel := context.WithDeadline(ctx, deadline.Add(lateTime))
	defer cancel()
	job.Group = first.Group // another group may begin to read the topic meanwhile
	last, err := clienthook.Of(x.login.client).PollJob(ctx, job, time.Until(deadline))
	switch {
	case err == nil:
		return last, nil
	case x.server.stopping.Err() != nil:
		return first, errStopping
	case x.r.Context().Err() != nil: // a half-close looks like a hang-up, whose wait must be freed
		return first, errHalfClosed
	}
	return first, err
}

// readJob returns the current state of a job.
func (x *exchange) readJob(job client.JobRef) (client.JobView, error) {
	ctx, cancel := x.brokerContext()
	defer cancel()
	return clienthook.Of(x.login.client).PollJob(ctx, job, 0)
}

// writeJob responds with the result, the ending or the state of a job.
func (x *exchange) writeJob(job *client.JobView) {
	ended := endedJob{Code: "job_not_done", ID: job.ID.String(), Ending: string(job.Ending), Error: job.Error}
	ended.LastRun = messagejson.LastRunOf(&job.JobEnd)
	switch {
	case job.Ending == "":
		x.writeJSON(http.StatusAccepted, openJob{
			ID: job.ID.String(), State: job.State, Holdup: string(job.Holdup), HoldupCause: job.HoldupCause,
			Step: summary.StepOf(job), Reason: job.PostponeReason,
		})
	case job.Ending != client.EndingDone:
		ended.Message = "the job has no result, because its state is " + job.State
		x.writeJSON(http.StatusConflict, ended)
	case job.ResultLost != "":
		ended.Code, ended.Message, ended.Error = "result_lost", "the job is done, but its result was discarded", job.ResultLost
		x.writeJSON(http.StatusConflict, ended)
	case job.HasResult:
		x.write(http.StatusOK, "application/octet-stream", job.Result)
	default:
		x.writeHeader(http.StatusNoContent, "")
	}
}

func (x *exchange) writeOpen(job client.JobRef, state string, why apiError) {
	message := "the job is stored, but the wait has failed: " + why.Message
	x.writeJSON(http.StatusAccepted, openJob{ID: job.ID.String(), State: state, Message: message})
}
