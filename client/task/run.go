package task

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/internal/taskinfo"
	"github.com/leasemq/leasemq/internal/work/declare"
	"github.com/leasemq/leasemq/protocol"
)

// Work runs the jobs of all tasks of the Mux until ctx ends, and then shuts down gracefully, as client.Client.Work does. If
// this process dies, other workers get its jobs at once.
//
// Work starts one consumer for each topic, so client.Handlers counts per topic, and calls of the option OnSettled for
// different topics can overlap. The options also state the same group rules for every topic. For pools of different
// sizes, or for different rules, use one Mux per topic.
//
// Work creates missing topics and groups. A new topic gets priorities. While Work runs, it declares the tasks' schedules, their
// rules for unique keys, and the limits that their Retries and Timeout need. The option Profile, by default "jobs", fills
// the other rules of the groups. Work logs a warning for a declared value that does not apply, as when an operator has set another.
//
// Errors: those of client.Consumer.Run, which stop all consumers; an error if the Mux is empty or a schedule is invalid;
// an error if FilterTags or the filter of a group omits one of the tasks, because the group would skip its jobs;
// client.ErrNotAllowed if a task states a new rule for unique keys, and the user may not manage its topic.
func (mux *Mux) Work(ctx context.Context, c *client.Client, opts ...client.WorkOption) error {
	var o client.ConsumerOptions
	for _, change := range opts {
		change(&o)
	}
	if len(mux.routes) == 0 {
		return errors.New("task: the Mux has no tasks")
	}
	if o.Batch > 1 || o.BatchWait > 0 {
		return fmt.Errorf("%w: a task runs one job per call, so BatchSize and BatchWait do not apply", client.ErrInvalid)
	}
	o.Create, o.Priorities, o.Profile, o.Logger = true, true, cmp.Or(o.Profile, protocol.WorkerProfile), cmp.Or(o.Logger, c.Logger())
	retries := taskinfo.RetriesByTopic(mux)
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	if _, err := protocol.ProfileNamed(o.Profile); err != nil {
		return fmt.Errorf("%w: %w", client.ErrInvalid, err)
	}
	for topic := range retries {
		if err := declare.CheckFilter(ctx, c, o.Logger, topic, topic, mux.namesOf(topic), o.FilterTags); err != nil || ctx.Err() != nil {
			return err
		}
	}

	h, topics := logShutdown(ctx, &o, mux.handler(o.Logger)), slices.Sorted(maps.Keys(retries))
	errs := make([]error, len(topics))
	var consumers sync.WaitGroup
	for i, topic := range topics {
		o := o
		o.Tasks = mux.tasksOf(topic)
		consumer, err := mux.workerOf(topic).Consumer(c, topic, topic, o)
		if err != nil {
			errs[i] = err
			stop()
			break
		}
		consumers.Go(func() {
			if err := consumer.Run(ctx, h); err != nil {
				errs[i] = fmt.Errorf("tasks of topic %s: %w", topic, err)
				stop()
			}
		})
	}
	consumers.Wait()
	return errors.Join(errs...)
}

// logShutdown returns h with a count of its calls, and logs what the shutdown waits for when ctx ends.
func logShutdown(ctx context.Context, o *client.ConsumerOptions, h client.Handler) client.Handler {
	var running atomic.Int64
	context.AfterFunc(ctx, func() {
		if n := running.Load(); n > 0 && o.FinishWithin >= 0 {
			o.Logger.Info("shutting down; waiting for the running jobs to finish", "jobs", n,
				"at_most", cmp.Or(o.FinishWithin, client.DefaultFinishWithin))
		}
	})
	return func(ctx context.Context, d *client.Delivery) error {
		running.Add(1)
		defer running.Add(-1)
		return h(ctx, d)
	}
}

func (mux *Mux) tasksOf(topic string) (list []client.DeclaredTask) {
	for name, r := range mux.routes {
		if r.topic == topic {
			list = append(list, client.DeclaredTask{Name: name, Scheduled: r.schedule != nil})
		}
	}
	return list
}

// workerOf returns what the tasks of a topic declare.
func (mux *Mux) workerOf(topic string) declare.Worker {
	w := declare.Worker{Retries: taskinfo.RetriesByTopic(mux)[topic], Tasks: taskinfo.KeyRules(mux, topic)}
	for _, r := range mux.routes {
		if r.topic != topic {
			continue
		}
		if w.Timeout = max(w.Timeout, r.timeout); r.schedule != nil {
			w.Schedules = append(w.Schedules, declare.Schedule{Schedule: *r.scheduleToPut(), StatesSkipIfOpen: r.skipIfOpen != nil})
		}
	}
	return w
}

// namesOf returns the sorted names of a topic's tasks.
func (mux *Mux) namesOf(topic string) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(mux.routes)), func(name string) bool { return mux.routes[name].topic != topic })
}
