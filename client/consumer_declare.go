package client

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// A consumer declares what its code says about its group and its topic: once before it registers, which creates the group
// and gives the session the declared timeout, and then for its session. The broker keeps declarations in memory, so they are
// repeated after a restart or a change of leader.

// redeclareInterval is how often a session repeats a declaration that the broker has refused.
const redeclareInterval = 10 * time.Second

// DeclaredTask is a task that a consumer can run; see ConsumerOptions.Tasks.
type DeclaredTask struct {
	Name      string // the tag of the task's messages
	Scheduled bool   // the task has a schedule
}

// statedRules returns the rules that the options and Consumer.stated set one by one, without those of the profile.
func (k *Consumer) statedRules() (protocol.GroupRules, error) {
	const op = protocol.OpRegister
	o := k.opts.GroupOptions
	all, err := o.rules(op)
	if err != nil {
		return all, err
	}
	for i := range protocol.Rules {
		if x := &protocol.Rules[i]; x.Get(&all) != 0 && !x.MayBeStated() {
			return all, invalid(op, "a consumer cannot state the rule %s: set it with UpdateGroupWith", x.Name)
		}
	}
	if err := cmp.Or(all.Validate(), all.CheckPeriods()); err != nil {
		return all, refused(op, err)
	}
	o.Profile = ""
	rules, _ := o.rules(op)
	for _, v := range k.stated.Rules {
		protocol.RuleNumbered(v.Number).Set(&rules, v.Value)
	}
	return rules, nil
}

// checkRulesOfAssigned refuses the rules that RunAssigned would not apply, because it declares nothing.
func (k *Consumer) checkRulesOfAssigned() error {
	const op = protocol.OpRegister
	o := k.opts.GroupOptions
	if o != (GroupOptions{Profile: o.Profile, Ordered: o.Ordered, Fair: o.Fair}) {
		return invalid(op, "RunAssigned cannot state the rules of its group: set them with UpdateGroupWith")
	}
	_, err := o.rules(op)
	return err
}

// declaration returns what the options and Consumer.stated say.
func (k *Consumer) declaration(session uint64) *protocol.DeclareRequest {
	r, o := k.stated, &k.opts
	r.Session, r.Group, r.Topic, r.Create, r.Priorities = session, k.group, k.topic, o.Create, o.Priorities
	r.Tags = slices.Compact(slices.Sorted(slices.Values(o.FilterTags)))
	rules, _ := k.statedRules() // Run has checked them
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

// MarkBegun says that k, which does not run yet, replaces a consumer of the same worker that had a session.
func (clientInternals) MarkBegun(k *Consumer) { k.hasBegun = true }

// declarer sends the declarations of a consumer.
type declarer struct {
	k   *Consumer
	log *slog.Logger
}

// announce declares before a registration.
func (w declarer) announce(ctx context.Context, isFirst bool) error {
	d, hasBegun := w.k.declaration(0), !isFirst || w.k.hasBegun
	err := w.k.client.admin(ctx, protocol.OpDeclare, d.Validate(), d, new(protocol.DeclareAnswer))
	switch {
	case errors.Is(err, ErrGroupNotFound) && !d.Create: // the registration says what to do
		return nil
	case (errors.Is(err, ErrNotAllowed) || isFilterConflict(err)) && hasBegun: // a worker that has begun goes on, whatever was changed meanwhile
		return nil
	}
	return err
}

// declare declares for a session. It logs each value that does not apply, once for all consumers of the client.
func (w declarer) declare(ctx context.Context, s *Session) error {
	ctx, cancel := s.withTimeout(ctx, answerTimeout)
	defer cancel()
	var a protocol.DeclareAnswer
	err := w.k.client.admin(ctx, protocol.OpDeclare, nil, w.k.declaration(s.id), &a)
	for _, x := range a.Overrides {
		type logged struct {
			group, topic string
			protocol.Override
		}
		if _, done := w.k.client.declared.LoadOrStore(logged{w.k.group, w.k.topic, x}, true); !done {
			w.log.Warn("a value that the worker declares does not apply",
				"setting", x.Subject, "declared", x.Declared, "value", x.Value, "hint", x.Why)
		}
	}
	return err
}

// keepDeclared repeats the declaration of a session and the list of its tasks, until the session ends. err is the result of its
// first declaration.
func (w declarer) keepDeclared(s *Session, err error) {
	for wait := (backOff{}); ; err = w.declare(s.ctx, s) {
		var retry <-chan time.Time
		_, refused := errors.AsType[*StatusError](err)
		switch tasksErr := w.k.declareTasks(s); {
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

// ownFailureLimitVersion is the first version of the protocol whose brokers apply the limit on failures that a session states.
const ownFailureLimitVersion = 3

// limitOnFailures asks for the limit that applies to the failed attempts of the session: the one that its consumer states,
// unless an operator has set the rule, or else that of the group.
func (s *Session) limitOnFailures(ctx context.Context) (uint8, error) {
	rules, err := s.client.groupRules(ctx, s.group)
	if err != nil {
		return 0, err
	}
	var stated protocol.GroupRules
	if r := s.run.Load(); r != nil {
		stated, _ = r.k.statedRules()
	}
	if stated.MaxFailures == 0 || stated.MaxFailures == rules.MaxFailures || s.client.link.limits.Load().version < ownFailureLimitVersion {
		return rules.MaxFailures, nil
	}
	var a protocol.ShowSourcesAnswer
	err = s.client.admin(ctx, protocol.OpShowSources, nil, &protocol.NameRequest{Name: s.group}, &a)
	if slices.Contains(a.Rules, protocol.RuleSource{Number: protocol.RuleWithFlag("max-failures").Number, Source: protocol.SourceOperator}) {
		return rules.MaxFailures, nil
	}
	return stated.MaxFailures, err
}
