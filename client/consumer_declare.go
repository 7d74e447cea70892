package client

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// A consumer declares what its code says about its group and its topic: once before it registers, which creates the group
// and gives the session the declared timeout, and then for its session. The broker keeps declarations in memory, so they are
// repeated after a restart or a change of leader.

// redeclareInterval is how often a session repeats a declaration that the broker has refused, as during an upgrade.
const redeclareInterval = 10 * time.Second

// DeclaredTask is a task that a consumer can run; see ConsumerOptions.Tasks.
type DeclaredTask struct {
	Name      string // the tag of the task's messages
	Scheduled bool   // the task has a schedule
}

// declaration returns what the options and Consumer.stated say.
func (k *Consumer) declaration(session uint64) *protocol.DeclareRequest {
	r, o := k.stated, &k.opts
	r.Session, r.Group, r.Topic, r.Create, r.Priorities = session, k.group, k.topic, o.Create, o.Priorities
	r.Tags = slices.Compact(slices.Sorted(slices.Values(o.FilterTags)))
	rules, _ := protocol.RulesOf(r.Rules)
	rules.Ordered, rules.Fair = rules.Ordered || o.Ordered, rules.Fair || o.Fair
	r.Rules = rules.Values()
	if profile, err := protocol.ProfileNamed(cmp.Or(o.Profile, protocol.WorkerProfile)); err == nil && (o.Create || o.Profile != "") {
		fills := profile.Rules
		if r.MinTotalMs > fills.MaxTotalMs {
			fills.MaxRenewals = protocol.UnlimitedRenewals // the renewals must not end an attempt before its timeout either
		}
		r.Profile = fills.Values()
	}
	return &r
}

// announce declares before a registration.
func (r *consumerRun) announce(ctx context.Context, isFirst bool) error {
	d := r.k.declaration(0)
	err := r.k.client.admin(ctx, protocol.OpDeclare, d.Validate(), d, new(protocol.DeclareAnswer))
	if errors.Is(err, ErrUnsupported) {
		err = r.k.client.storeDeclaration(ctx, r.log, d)
	}
	switch {
	case errors.Is(err, ErrGroupNotFound) && !d.Create: // the registration says what to do
		return nil
	case errors.Is(err, ErrNotAllowed) && !isFirst: // a worker that has begun goes on, whatever was changed meanwhile
		return nil
	}
	return err
}

// declare declares for a session. It logs each value that does not apply, once for all consumers of the client.
func (r *consumerRun) declare(ctx context.Context, s *Session) error {
	ctx, cancel := s.withTimeout(ctx, answerTimeout)
	defer cancel()
	var a protocol.DeclareAnswer
	err := r.k.client.admin(ctx, protocol.OpDeclare, nil, r.k.declaration(s.id), &a)
	for _, x := range a.Overrides {
		type logged struct {
			group, topic string
			protocol.Override
		}
		if _, done := r.k.client.declared.LoadOrStore(logged{r.k.group, r.k.topic, x}, true); !done {
			r.log.Warn("a value that the worker declares does not apply", "setting", x.Subject, "declared", x.Declared, "value", x.Value, "hint", x.Why)
		}
	}
	return err
}

// keepDeclared repeats the declaration of a session and the list of its tasks, until the session ends. err is the result of its
// first declaration.
func (r *consumerRun) keepDeclared(s *Session, err error) {
	for wait := (backOff{}); ; err = r.declare(s.ctx, s) {
		var retry <-chan time.Time
		_, refused := errors.AsType[*StatusError](err)
		switch tasksErr := r.k.declareTasks(s); {
		case errors.Is(tasksErr, ErrTopicNotFound), errors.Is(tasksErr, ErrDraining): // the first pop may have yet to create the topic
			retry = time.After(wait.next())
		case refused:
			retry = time.After(redeclareInterval)
		case err != nil:
			retry = time.After(wait.next())
		}
		select {
		case <-retry:
		case <-s.redeclare:
		case <-s.ctx.Done():
			return
		}
	}
}

// declareTasks tells the broker which tasks a session can run, for its metrics. No job depends on that.
func (k *Consumer) declareTasks(s *Session) error {
	if len(k.opts.Tasks) == 0 {
		return nil
	}
	r := protocol.DeclareTasksRequest{Session: s.id, Topic: k.topic}
	for _, x := range k.opts.Tasks {
		if len(r.Tasks) == protocol.MaxDeclaredTasks || x.Name == "" || len(x.Name) > protocol.MaxFieldBytes {
			r.Partial = true
		} else {
			r.Tasks = append(r.Tasks, protocol.DeclaredTask{Tag: x.Name, Scheduled: x.Scheduled})
		}
	}
	// The broker keeps one copy of equal lists.
	slices.SortFunc(r.Tasks, func(a, b protocol.DeclaredTask) int { return strings.Compare(a.Tag, b.Tag) })
	return k.client.admin(s.ctx, protocol.OpDeclareTasks, r.Validate(), &r, nil)
}

// storeDeclaration serves a broker of version 0.11, and a cluster that still has such a node. It applies the stricter limits
// and stores the unique rules and schedules, as a worker of that version does, but removes nothing.
func (c *Client) storeDeclaration(ctx context.Context, log *slog.Logger, d *protocol.DeclareRequest) error {
	stated, _ := protocol.RulesOf(d.Rules)
	profile, _ := protocol.RulesOf(d.Profile)
	if stated.MaxTotalMs = 0; d.MinTotalMs > profile.MaxTotalMs { // that version only ever raises the limit
		stated.MaxTotalMs = d.MinTotalMs
	}
	if stated != (protocol.GroupRules{}) {
		if err := c.putGroup(ctx, protocol.OpStateRules, d.Group, stated); err != nil {
			return err
		}
	}
	rules := slices.DeleteFunc(slices.Clone(d.Tasks), func(r protocol.UniqueRule) bool { return !r.Declared })
	key := sha256.Sum256(d.Append(nil))
	if _, done := c.declared.Load(key); done || len(rules)+len(d.Schedules) == 0 {
		return nil
	}
	c.CreateTopicWith(ctx, d.Topic, TopicOptions{Queues: newTopicQueues, Priorities: d.Priorities}) // the next requests say what is wrong
	if err := c.storeUniqueRules(ctx, d.Topic, rules); err != nil {
		return err
	}
	for _, s := range d.Schedules {
		switch err := c.storeSchedule(ctx, s); {
		case errors.Is(err, ErrInvalid), ctx.Err() != nil:
			return err
		case err != nil:
			log.Error("cannot put a schedule; it is missing or stays as it was", "schedule", s.Name, "error", err)
		}
	}
	c.declared.Store(key, true)
	return nil
}

// storeUniqueRules looks first, because a user who may only consume is not allowed to change the topic.
func (c *Client) storeUniqueRules(ctx context.Context, topic string, rules []protocol.UniqueRule) error {
	if len(rules) == 0 {
		return nil
	}
	var has protocol.ListUniqueRulesAnswer
	if err := c.admin(ctx, protocol.OpListUniqueRules, nil, &protocol.NameRequest{Name: topic}, &has); err != nil {
		return err
	}
	rules = slices.DeleteFunc(rules, func(r protocol.UniqueRule) bool {
		got := has.Of(r.Tag)
		return got.Until == r.Until && (got.ForMs == r.ForMs || got.Tag == "" && r.ForMs == 0)
	})
	for part := range slices.Chunk(rules, protocol.MaxPutUniqueRules) {
		if err := c.admin(ctx, protocol.OpPutUniqueRules, nil, &protocol.PutUniqueRulesRequest{Topic: topic, Rules: part}, nil); err != nil {
			return err
		}
	}
	return nil
}

func (c *Client) storeSchedule(ctx context.Context, s protocol.TaskSchedule) error {
	stored, err := c.Schedules(ctx, "")
	if err != nil {
		return err
	}
	task, names := s.Name, protocol.ScheduleNames(s.Name, s.Topic)
	if i := slices.IndexFunc(stored, func(x ScheduleInfo) bool {
		return x.Message.Topic == s.Topic && (x.Name == task || x.Declared && x.Message.Tag == task)
	}); i >= 0 {
		if s.Name = stored[i].Name; !s.StatesSkipIfOpen {
			s.SkipIfOpen = stored[i].SkipIfOpen
		}
	} else if slices.ContainsFunc(stored, func(x ScheduleInfo) bool { return x.Name == task }) {
		s.Name = names[1]
	}
	if s.Message, err = codec.WithProgram(s.Message); err != nil {
		return err
	}
	return c.admin(ctx, protocol.OpPutSchedule, nil, &s.Schedule, new(protocol.PutScheduleAnswer))
}
