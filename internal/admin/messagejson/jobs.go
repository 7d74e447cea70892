package messagejson

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/text/timetext"
)

// Progress is the latest progress report of the consumer that holds a lease.
type Progress struct {
	Note string  `json:"progress,omitempty"`
	AgeS float64 `json:"progress_s,omitempty"`
}

// Attempt is one finished attempt at a message.
type Attempt struct {
	Attempt  int       `json:"attempt"`
	End      string    `json:"end"`
	EndedAt  time.Time `json:"ended_at"`
	RanS     float64   `json:"ran_s"`
	Session  string    `json:"session"` // a string, because it may not fit a float64
	Consumer string    `json:"consumer,omitempty"`
	Error    string    `json:"error,omitempty"`
}

// Attempts returns the attempts in h. The result is never nil.
func Attempts(h *client.AttemptHistory) []Attempt {
	list := []Attempt{}
	for _, x := range h.Attempts {
		list = append(list, Attempt{x.Number, string(x.End), x.EndedAt.UTC(), timetext.Seconds(x.Ran), fmt.Sprint(x.SessionID), x.ConsumerID, x.Error})
	}
	return list
}

// PauseMs returns the remaining time of a group's pause: 0 if it is not paused, and -1 if the pause has no end.
func PauseMs(paused bool, left time.Duration) int64 {
	if paused && left == 0 {
		return -1
	}
	return left.Milliseconds()
}

// Cancellation is the result of cancelling a message in one group.
type Cancellation struct {
	Group     string `json:"group"`
	Was       string `json:"was"`
	Cancelled bool   `json:"cancelled"`
	Ending    string `json:"ending,omitempty"` // how the job had ended before
}

// Cancellations converts the results of client.Client.CancelJob. The list is empty if a delayed message was recalled. A job
// that had ended is no error, because the list says so.
func Cancellations(jobs []client.CancelledJob, err error) ([]Cancellation, error) {
	if err != nil && !errors.Is(err, client.ErrJobEnded) {
		return nil, err
	}
	list := make([]Cancellation, 0, len(jobs))
	for _, j := range jobs {
		list = append(list, Cancellation{j.Group, string(j.Was), j.Cancelled, string(j.Ending)})
	}
	return list, nil
}

// LastRun says when a job ended, and how long and where its last attempt ran. Unknown values are left out.
type LastRun struct {
	EndedAt time.Time `json:"ended_at,omitzero"`
	RanS    float64   `json:"ran_s,omitempty"`
	RanOn   string    `json:"ran_on,omitempty"` // the consumer id
}

// LastRunOf returns the zero value for a job that is still open.
func LastRunOf(end *client.JobEnd) LastRun {
	if end.Ending == "" {
		return LastRun{}
	}
	return LastRun{end.EndedAt.UTC(), timetext.Seconds(end.Ran), end.ConsumerID}
}

// End says how a job has ended.
type End struct {
	ID               string  `json:"id"`
	Topic            string  `json:"topic"`
	Group            string  `json:"group,omitempty"`
	Ending           string  `json:"ending"`
	Result           *string `json:"result,omitempty"`
	ResultBase64     []byte  `json:"result_base64,omitempty"`
	ResultLost       bool    `json:"result_lost,omitempty"`
	Error            string  `json:"error,omitempty"`
	OutputIncomplete bool    `json:"output_incomplete,omitempty"`
	LastRun
}

// EndOf converts the result of client.Client.Wait. lost is its error, which must be nil or client.ErrResultLost.
func EndOf(end *client.JobEnd, lost error) End {
	x := End{
		ID: end.ID.String(), Topic: end.Topic, Group: end.Group, Ending: string(end.Ending), ResultLost: lost != nil,
		Error: end.Error, OutputIncomplete: end.OutputIncomplete, LastRun: LastRunOf(end),
	}
	if lost != nil {
		x.Error = strings.TrimPrefix(lost.Error(), client.ErrResultLost.Error()+": ")
	}
	if end.HasResult {
		x.Result, x.ResultBase64 = textOrBinary(end.Result)
	}
	return x
}
