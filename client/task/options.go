package task

import (
	"errors"
	"fmt"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/internal/taskinfo"
	"github.com/leasemq/leasemq/internal/work/declare"
	"github.com/leasemq/leasemq/protocol"
)

// DefaultTopic is the topic of a task that has no Topic option. Its workers form the group of the same name.
const DefaultTopic = "tasks"

// declaration is the part of a Task that does not depend on its types.
type declaration struct {
	taskInfo
	name, topic string
	retries     *int
	stepRetries *int
	timeout     time.Duration
	schedule    *client.Schedule // only its times are set
	skipIfOpen  *bool
	uniqueFor   time.Duration
	uniqueUntil client.UniqueUntil
	hasSteps    bool
	defaults    []SendOption
}

type taskInfo = taskinfo.Task

// Option is part of a task's declaration. Every SendOption is also an Option, and then applies to all jobs of the task.
type Option interface{ apply(*declaration) }

type option func(*declaration)

func (o option) apply(t *declaration) { o(t) }

// Topic gives a task another topic than DefaultTopic. The group has the topic's name. Use a separate topic for tasks that
// need their own workers, or group rules such as order, fairness or a rate.
func Topic(name string) Option { return option(func(t *declaration) { t.topic = name }) }

// Retries allows a job n retries, so it is dead after n + 1 failed attempts. The range is 0 to 253. The group's limit on
// failures applies too, and is the only limit without this option. By default, the group allows 25 failures,
// which take about 18 hours. It allows more if a task of the topic needs them.
func Retries(n int) Option { return option(func(t *declaration) { t.retries = &n }) }

// Timeout cancels the function's context when an attempt has run for d. If the function then returns an error, the attempt
// has failed. Without this option, only the group limits an attempt, by default to 24 hours. The time in which
// Delivery.Book waits does not count, so the deadline of the context moves by that time.
//
// A function that ignores its context keeps running, and keeps its job. The worker logs its stack one second after the
// timeout, for at most one job of the task per minute.
func Timeout(d time.Duration) Option { return option(func(t *declaration) { t.timeout = d }) }

// Cron has the broker send the task, with zero arguments, at each tick of a cron expression such as "30 2 * * *" or
// "@hourly". zone is a time zone such as "Europe/Berlin", or empty for UTC.
//
// Mux.Work declares a client.Schedule with the task's name, which must therefore be valid as the name of a schedule. Each tick
// sends one job, however many workers run. The schedule stays if the task is removed from the program, so delete it with
// "leasemq schedule delete". If another topic has a schedule with that name, this one is named
// NAME.TOPIC; docs/reference/schedules.md has the rules.
func Cron(expression, zone string) Option {
	return option(func(t *declaration) { t.schedule = &client.Schedule{Cron: expression, Zone: zone} })
}

// Every is like Cron for an interval in whole seconds, from 1 s to 365 days. The interval counts from 1970, so one hour
// ticks on the hour. The later of Every and Cron overrides the earlier.
func Every(interval time.Duration) Option {
	return option(func(t *declaration) { t.schedule = &client.Schedule{Every: interval} })
}

// SkipIfOpen says whether the schedule of a task with Cron or Every skips a tick while its previous job is open; see
// client.Schedule.SkipIfOpen. Without this option, the schedule keeps what an operator has set, and a new one skips nothing.
func SkipIfOpen(skip bool) Option { return option(func(t *declaration) { t.skipIfOpen = &skip }) }

// UniqueFor makes a job hold its UniqueKey for d after the send, in whole milliseconds and at most 30 days, or until it is
// due if that is later. Jobs that were sent before keep their time.
//
// Mux.Work stores the task's UniqueFor and UniqueUntil in the broker, so that they apply to every sender. A task with neither
// follows the settings of its topic.
func UniqueFor(d time.Duration) Option { return option(func(t *declaration) { t.uniqueFor = d }) }

// UniqueUntil lets the start or the end of a job free its UniqueKey. Without UniqueFor, the key has no time limit. A send
// that is repeated after that start or end, for example by an outbox, becomes a second job.
func UniqueUntil(until client.UniqueUntil) Option {
	return option(func(t *declaration) { t.uniqueUntil = until })
}

// WithSteps lets the task's function use package step. Retries then applies to each step alone, and to the job's other
// failures since its last new step. Timeout applies to each resumption.
//
// Keep the option until the task's last job has ended,
// because a worker without it postpones the jobs that have steps.
func WithSteps() Option { return option(func(t *declaration) { t.hasSteps = true }) }

// StepRetries gives the function of each step n retries instead of the task's Retries. It implies WithSteps.
// Retries then limits only the failures outside the functions of steps, and panics.
func StepRetries(n int) Option {
	return option(func(t *declaration) { t.hasSteps, t.stepRetries = true, &n })
}

// SendOption changes the message of a job. A program can write its own, for the other fields of a client.Message.
type SendOption func(*client.Message)

func (o SendOption) apply(t *declaration) {
	t.defaults = append(t.defaults, o)
	taskinfo.NoteDefault(&t.taskInfo, o)
}

// Delay makes the job ready after d, or at once if d is negative. It overrides an earlier At.
func Delay(d time.Duration) SendOption {
	return func(m *client.Message) { m.Delay, m.DeliverAt = d, time.Time{} }
}

// At makes the job ready at a time. It overrides an earlier Delay.
func At(t time.Time) SendOption { return func(m *client.Message) { m.Delay, m.DeliverAt = 0, t } }

// Priority lets the job start before or after other jobs of its topic.
func Priority(p client.Priority) SendOption { return taskinfo.Priority(p).Set }

// UniqueKey deduplicates the jobs of one task. While the key is taken, another Send with it returns the first job, with
// Job.Duplicate set. By default it is taken for 10 minutes, even if the job is done sooner; see UniqueFor and
// UniqueUntil. The message's key is the task's name, a colon and key; see client.Message.UniqueKey.
func UniqueKey(key string) SendOption { return func(m *client.Message) { m.UniqueKey = key } }

// Replace makes a job with a UniqueKey take the place of that key's job if that is still delayed, so that only the last
// of several sends with a Delay runs. The new job is always stored; see client.Message.Replace.
func Replace() SendOption { return func(m *client.Message) { m.Replace = true } }

// OrderKey sets the key by which an ordered or fair group, or one with limits per key, schedules the job. All tasks of a
// topic share these keys.
//
// In a group that is fair or limits its keys, but is not ordered, a step's child in its parent's topic inherits the
// parent's key unless it has this option. OrderKey("") gives the child no key.
func OrderKey(key string) SendOption { return taskinfo.OrderKey(key).Set }

// StartWithin makes the job dead if an attempt cannot start within d from when the job is first ready.
func StartWithin(d time.Duration) SendOption { return func(m *client.Message) { m.StartWithin = d } }

func (t *declaration) checkOptions() error {
	if err := protocol.CheckName("topic", t.topic); err != nil {
		return err
	}
	switch {
	case t.retries != nil && (*t.retries < 0 || *t.retries > declare.MaxRetries):
		return fmt.Errorf("the number of retries is %d, but must be 0 to %d", *t.retries, declare.MaxRetries)
	case t.stepRetries != nil && (*t.stepRetries < 0 || *t.stepRetries > declare.MaxRetries):
		return fmt.Errorf("StepRetries is %d, but must be 0 to %d", *t.stepRetries, declare.MaxRetries)
	case t.timeout < 0:
		return errors.New("the timeout is negative")
	case t.uniqueFor < 0 || t.uniqueFor > declare.MaxUniqueFor || t.uniqueFor%time.Millisecond != 0:
		return fmt.Errorf("UniqueFor is %v, but must be whole milliseconds of at most 30 days", t.uniqueFor)
	case !declare.IsUniqueUntil(t.uniqueUntil):
		return fmt.Errorf("UniqueUntil is %q, but must be window, started or ended", t.uniqueUntil)
	case t.schedule == nil && t.skipIfOpen != nil:
		return errors.New("SkipIfOpen needs Cron or Every")
	case t.schedule != nil:
		return t.scheduleToPut().Validate()
	}
	return nil
}

func (t *declaration) scheduleToPut() *client.Schedule {
	s := *t.schedule
	s.Name, s.Message = t.name, *t.message([]byte("{}"), nil)
	s.SkipIfOpen = t.skipIfOpen != nil && *t.skipIfOpen
	return &s
}
