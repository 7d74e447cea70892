package main

import (
	"errors"
	"fmt"
	"slices"
	"time"
)

// leaseResult is the outcome of one trial.
type leaseResult struct {
	Peer  string `json:"peer"`
	Lease string `json:"lease"`
	Jobs  int    `json:"jobs"`
	// SessionTimeoutS applies to the systems that have sessions.
	SessionTimeoutS float64 `json:"session_timeout_s"`
	// RanTwice counts the jobs that healthy workers started more than once, and ExtraRuns those further starts.
	RanTwice  int `json:"ran_twice"`
	ExtraRuns int `json:"extra_runs"`
	// NeverAcked counts the jobs for which no ack of a healthy worker succeeded.
	NeverAcked int `json:"never_acked"`
	// The times from each fault until another worker started the job.
	AfterKillS   []float64 `json:"after_kill_s"`
	AfterFreezeS []float64 `json:"after_freeze_s"`
	// The answers to the stale acks of frozen workers: the reason for a refusal, or "" for success.
	AcksWhileRunning []string `json:"stale_acks_while_running"`
	AcksAfterDone    []string `json:"stale_acks_after_done"`
	// OverrunS is the largest overrun of a healthy worker. It shows whether a busy machine has distorted the times.
	OverrunS float64 `json:"overrun_s"`
}

// jobHistory holds the events of one job in a trial.
type jobHistory struct {
	leaseJob
	starts, ends []workerEvent
	faultAt      time.Time
}

// interrupts reports whether the job's fault has hit the worker, or is about to.
func (j *jobHistory) interrupts(worker int) bool {
	return j.Fault != noFault && len(j.starts) > 0 && j.starts[0].Worker == worker
}

// leaseLedger turns the events of a trial into its result.
type leaseLedger struct {
	jobs []*jobHistory // by id
	// The current and the largest number of workers that run a job or were interrupted.
	unavailable, mostUnavailable int
}

func newLeaseLedger(jobs []leaseJob) *leaseLedger {
	l := new(leaseLedger)
	for _, job := range jobs {
		l.jobs = append(l.jobs, &jobHistory{leaseJob: job})
	}
	return l
}

// record adds the start or the end of a job, and returns that job.
func (l *leaseLedger) record(e workerEvent) *jobHistory {
	job := l.jobs[e.Job]
	if e.Kind == jobStarted {
		job.starts = append(job.starts, e)
		l.unavailable++
		l.mostUnavailable = max(l.mostUnavailable, l.unavailable)
		return job
	}
	job.ends = append(job.ends, e)
	if !job.interrupts(e.Worker) {
		l.unavailable--
	}
	return job
}

// result returns an error if the trial did not measure what it should.
func (l *leaseLedger) result(workers int) (leaseResult, error) {
	r := leaseResult{Jobs: len(l.jobs)}
	if l.mostUnavailable >= workers {
		return r, errors.New("all workers were busy at once, which may have delayed a hand-over")
	}
	for _, job := range l.jobs {
		healthyRuns, acked := len(job.starts), false
		if healthyRuns == 0 {
			return r, fmt.Errorf("job %d was never delivered", job.ID)
		}
		if job.Fault != noFault {
			if err := r.addFault(job); err != nil {
				return r, err
			}
			healthyRuns--
		}
		for _, end := range job.ends {
			if !job.interrupts(end.Worker) {
				acked = acked || end.Refusal == ""
				r.OverrunS = max(r.OverrunS, end.Overrun.Seconds())
			}
		}
		if healthyRuns > 1 {
			r.RanTwice++
			r.ExtraRuns += healthyRuns - 1
		}
		if !acked {
			if healthyRuns == 1 {
				return r, fmt.Errorf("job %d was neither acked nor delivered again", job.ID)
			}
			r.NeverAcked++
		}
	}
	return r, nil
}

func (r *leaseResult) addFault(job *jobHistory) error {
	if len(job.starts) < 2 || job.faultAt.IsZero() || job.starts[1].At.Before(job.faultAt) {
		return fmt.Errorf("job %d did not move between its worker's fault and the end of the run", job.ID)
	}
	handOver := job.starts[1].At.Sub(job.faultAt).Seconds()
	if job.Fault == killed {
		r.AfterKillS = append(r.AfterKillS, handOver)
		return nil
	}
	r.AfterFreezeS = append(r.AfterFreezeS, handOver)
	stale := slices.IndexFunc(job.ends, func(e workerEvent) bool { return job.interrupts(e.Worker) })
	switch {
	case stale < 0:
		return fmt.Errorf("the frozen worker of job %d got no answer to its ack", job.ID)
	case stale == 0:
		r.AcksWhileRunning = append(r.AcksWhileRunning, job.ends[stale].Refusal)
	default:
		r.AcksAfterDone = append(r.AcksAfterDone, job.ends[stale].Refusal)
	}
	return nil
}
