package work

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"regexp"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

const (
	// MaxConcurrency is the number of jobs that one consumer can run at the same time.
	MaxConcurrency = protocol.MaxReclaimReceipts

	maxSubscriptions = 256
	maxFailedStarts  = 5
	minRestartDelay  = 250 * time.Millisecond
	maxRestartDelay  = 8 * time.Second
	// stableAfter is how long an idle process must stay ready for its start to count as a success.
	stableAfter = 10 * time.Second
	// readyHintAfter is when the log says that a process has not reported ready.
	readyHintAfter = 10 * time.Second
)

// lifetime is what the supervisor needs to know about a process that has exited.
type lifetime struct {
	started bool  // it read a job, or was ready for stableAfter
	worked  bool  // it finished a job, was terminated to stop one, or was ready for stableAfter
	retired bool  // it was asked to exit, to be replaced
	end     error // why it exited
}

// supervise keeps one persistent process running until the run stops.
func (r *runner) supervise(index int) {
	failedStarts, delay := 0, time.Duration(0)
	for sleep(r.stopping, delay) {
		life := r.runPersistent(index)
		if r.stopping.Err() != nil {
			return
		}
		if failedStarts++; life.started {
			failedStarts = 0
		}
		if failedStarts == maxFailedStarts {
			r.fail(fmt.Errorf("%q failed to start %d times in a row; the last time: %w", r.Command[0], failedStarts, life.end))
			return
		}
		if delay = min(max(2*delay, minRestartDelay), maxRestartDelay); life.worked {
			delay = 0
		}
		if !life.retired {
			r.Logger.Warn("a process has exited and will be restarted", "worker", index, "in", delay, "error", life.end)
		}
	}
}

// runPersistent runs one process from its start to its exit. The process has consumers of its own, which exist only
// while it is ready, so no message waits for a process that is still loading.
func (r *runner) runPersistent(index int) lifetime {
	p, err := r.start([]string{
		workEnvPrefix + "PROTOCOL=1",
		workEnvPrefix + "FEATURES=rules,retire,result,output,fail_delay,priorities,schedules,retries,tasks,timeouts,last_attempt,stack,steps,step_recovery,step_branches,step_parallel,unique_until,unique_rules,output_restart,step_output,bookings,sync",
		workEnvPrefix + "INDEX=" + strconv.Itoa(index),
	}, nil)
	if err != nil {
		return lifetime{end: err}
	}
	usable, stopConsumers := context.WithCancelCause(r.stopping)
	defer stopConsumers(nil)
	c := newChild(r, p, func() { stopConsumers(client.ErrCrashed) }) // the end of a process is no shutdown of the worker

	hint := time.AfterFunc(readyHintAfter, func() {
		logStillStarting(r.Logger.With("worker", index, "pid", p.pid()), r.Command)
	})
	defer hint.Stop()
	var readyFor time.Duration
	var retired bool
	select {
	case ready := <-c.ready:
		hint.Stop()
		r.Logger.Info("a process is ready", "worker", index, "pid", p.pid())
		readyAt := time.Now()
		if err := r.prepare(usable, ready); err != nil {
			r.fail(err)
		}
		var consumers sync.WaitGroup
		registered := r.Health.expect(index, len(ready.subscriptions))
		for _, s := range ready.subscriptions {
			if s.declared = r.tasksOf(&s, ready.schedules); usable.Err() == nil {
				consumers.Go(func() { r.consume(usable, s, c, registered) })
			}
		}
		select {
		case <-usable.Done():
		case <-c.retiring:
		}
		readyFor = time.Since(readyAt)
		consumers.Wait()
		retired = usable.Err() == nil
		c.stop()
	case <-usable.Done():
		if r.stopping.Err() != nil {
			p.terminate() // a process that is still loading does not read its input
		}
	}
	<-c.gone
	stable := readyFor >= stableAfter
	worked := c.worked || stable || c.stoppedForJob.Load()
	return lifetime{started: c.readBytes > 0 || stable, worked: worked, retired: retired, end: c.end}
}

// launcherPattern matches a command line that runs a launcher which closes descriptors 3 and 4.
var launcherPattern = regexp.MustCompile(`(^|[\s/])(npm|npx|pnpm|yarn)(\s|$)`)

// logStillStarting reports a process that is slow to write its ready line. Most such processes are loading something.
func logStillStarting(log *slog.Logger, command []string) {
	if slices.ContainsFunc(command, launcherPattern.MatchString) {
		log = log.With("hint", launcherHint)
	}
	log.Info("a process is still starting, and gets no jobs until it has written its ready line")
}

// subscriptionsOf returns what a ready line asks for, with the defaults of the command line.
func (r *runner) subscriptionsOf(ready *report) ([]subscription, error) {
	list := ready.Subscriptions
	if len(list) == 0 {
		list = []subscription{{}}
	}
	if len(list) > maxSubscriptions {
		return nil, fmt.Errorf("there are %d subscriptions; the limit is %d", len(list), maxSubscriptions)
	}
	for i := range list {
		s := &list[i]
		s.Topic, s.Group = cmp.Or(s.Topic, r.Topic), cmp.Or(s.Group, r.Group)
		s.Concurrency = cmp.Or(s.Concurrency, ready.Concurrency, 1)
		if s.Rules == nil {
			s.Rules = ready.Rules
		}
		s.Steps = stepTags{
			s.Steps.all || ready.Steps.all, slices.Concat(s.Steps.tags, ready.Steps.tags),
			string(ready.StepRecovery) == "true", string(ready.StepOutput) == "true",
		}
		if s.Topic == "" || s.Group == "" {
			return nil, errors.New("it names no topic and group, so --topic and --group are required")
		}
		if s.Concurrency < 1 || s.Concurrency > MaxConcurrency {
			return nil, fmt.Errorf("the concurrency must be between 1 and %d", MaxConcurrency)
		}
		if err := checkTimeouts(s.TimeoutsMs); err != nil {
			return nil, err
		}
		if r.MaxJobs > 0 {
			s.Concurrency = min(s.Concurrency, r.MaxJobs)
		}
		err := cmp.Or(protocol.CheckExistingName("topic", s.Topic), protocol.CheckExistingName("group", s.Group))
		if err != nil {
			return nil, err
		}
	}
	return list, nil
}
