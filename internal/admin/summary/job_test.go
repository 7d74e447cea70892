package summary

import (
	"testing"

	"github.com/leasemq/leasemq/client"
)

func TestANewStepIsNotTakenForARetry(t *testing.T) {
	for name, x := range map[string]struct {
		job    client.JobStatus
		failed []int // the numbers of attempts, newest first
		want   int
	}{
		"dead after a new step": {client.JobStatus{Attempt: 3, Failures: 1}, []int{3, 2, 1}, 0},
		"done after a new step": {client.JobStatus{Attempt: 2, Ending: client.EndingDone}, []int{1}, 0},
		"ready after a retry":   {client.JobStatus{}, []int{2, 1}, 2},
		"leased after a retry":  {client.JobStatus{Attempt: 1, State: client.JobRunning}, []int{1}, 1},
		"dead after both":       {client.JobStatus{Attempt: 2, Failures: 1}, []int{2, 1, 1}, 1},
	} {
		var history client.AttemptHistory
		for _, number := range x.failed {
			history.Attempts = append(history.Attempts, client.Attempt{Number: number, End: client.AttemptFailed})
		}
		if got := FailuresBeforeRetry(&x.job, &history); got != x.want {
			t.Errorf("%s: %d failures before a retry, want %d", name, got, x.want)
		}
	}
}
