package summary

import "github.com/leasemq/leasemq/client"

// HoldupText says what keeps a job from starting, or returns "" if nothing does.
func HoldupText(job *client.JobView) string {
	switch job.Holdup {
	case client.HoldupNoGroup:
		return "no group reads the topic " + job.Topic
	case client.HoldupNotSubscribed:
		return "the group " + job.Group + " does not read the topic " + job.Topic
	case client.HoldupPaused:
		return "the group " + job.Group + " is paused"
	case client.HoldupNoWorkers:
		return "the group " + job.Group + " has no workers"
	}
	return ""
}

// FailuresBeforeRetry returns how many failed attempts in history are not part of job.Failures, because the job was
// retried as a dead letter after them. history may be nil.
func FailuresBeforeRetry(job *client.JobStatus, history *client.AttemptHistory) int {
	if history == nil || job.CountsUnknown {
		return 0
	}
	listed := 0
	for _, x := range history.Attempts {
		if x.End == client.AttemptFailed || x.End == client.AttemptRejected {
			listed++
		}
	}
	return max(listed-job.Failures, 0)
}
