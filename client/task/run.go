package task

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"runtime/debug"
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
// different topics can overlap. For pools of different sizes, use one Mux per topic.
//
// Work first creates missing topics and groups, and puts the tasks' schedules. A new topic gets priorities. A new group
// gets the option Profile, by default "jobs", with room for the tasks' Retries and Timeout. An existing group gets room
// for a Timeout beyond the profile's limit, and Work logs a warning if its other limits are too low. The broker deletes the
// schedule of a task that no longer has one.
//
// Work also stores each task's rule for unique keys, and removes the declared rule of a task that states none.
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
	if err := mux.declare(ctx, c, &o, retries); err != nil || ctx.Err() != nil {
		return err
	}
	placed, err := declare.Schedules(ctx, c, o.Logger, mux.schedules(retries))
	if err != nil || ctx.Err() != nil {
		return err
	}

	h, topics := logShutdown(ctx, &o, mux.handler(o.Logger)), slices.Sorted(maps.Keys(retries))
	errs := make([]error, len(topics))
	var consumers sync.WaitGroup
	for i, topic := range topics {
		o := o
		o.Tasks, o.Program = mux.tasksOf(topic), declare.ProgramMark(programName())
		consumer := c.Consumer(topic, topic, o)
		go placed.Keep(ctx, c, o.Logger, topic, consumer)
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

// groupOf returns what the options and the tasks say about the group of a topic.
func (mux *Mux) groupOf(topic string, profile *protocol.Profile, o *client.ConsumerOptions) declare.Group {
	g := declare.Group{Name: topic, Stated: protocol.GroupRules{Ordered: o.Ordered, Fair: o.Fair}, Retries: taskinfo.RetriesByTopic(mux)[topic]}
	g.All = profile.Complete(g.Stated)
	for _, r := range mux.routes {
		if r.topic == topic {
			g.Timeout = max(g.Timeout, r.timeout)
		}
	}
	return g
}

// declare checks the filters, and sets up the topics and groups. It returns nil if ctx ends.
func (mux *Mux) declare(ctx context.Context, c *client.Client, o *client.ConsumerOptions, retries map[string]int) error {
	profile, err := protocol.ProfileNamed(o.Profile)
	if err != nil {
		return fmt.Errorf("%w: %w", client.ErrInvalid, err)
	}
	for group := range retries {
		if err := mux.prepareTopic(ctx, c, o, group); err != nil {
			return err
		}
		g := mux.groupOf(group, profile, o)
		switch current, err := g.Apply(ctx, c, o.Logger); {
		case ctx.Err() != nil:
			return nil
		case err != nil:
			return fmt.Errorf("cannot set up group %s: %w", group, err)
		default:
			g.WarnAboutLimits(o.Logger, current)
		}
	}
	return nil
}

// schedules returns the schedules of the tasks. The keys of retries are the topics of all tasks.
func (mux *Mux) schedules(retries map[string]int) (schedules []declare.Schedule) {
	for _, r := range mux.routes {
		if r.schedule != nil {
			schedules = append(schedules, declare.Schedule{
				Schedule: *r.scheduleToPut(), StatesSkipIfOpen: r.skipIfOpen != nil,
				Program: programName(), ProgramTopics: slices.Collect(maps.Keys(retries)),
			})
		}
	}
	return schedules
}

func (mux *Mux) prepareTopic(ctx context.Context, c *client.Client, o *client.ConsumerOptions, topic string) error {
	if err := declare.CheckFilter(ctx, c, o.Logger, topic, topic, mux.namesOf(topic), o.FilterTags); err != nil {
		return err
	}
	keys := declare.Keys{Topic: topic, Priorities: o.Priorities, Rules: taskinfo.KeyRules(mux, topic)}
	pending, err := keys.Apply(ctx, c, o.Logger)
	if pending {
		go keys.Retry(ctx, c, o.Logger)
	}
	return err
}

// namesOf returns the sorted names of a topic's tasks.
func (mux *Mux) namesOf(topic string) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(mux.routes)), func(name string) bool { return mux.routes[name].topic != topic })
}

// programName returns the import path of the main package, which stays the same from one deployment to the next.
func programName() string {
	if info, ok := debug.ReadBuildInfo(); ok && info.Path != "" {
		return info.Path
	}
	return "a Go program"
}
