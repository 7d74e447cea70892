package client

import (
	"context"
	"log/slog"
	"reflect"
	"strings"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// GroupOptions are the rules of a group. A zero field means the default, or no change in UpdateGroupWith. Durations
// must be whole milliseconds.
type GroupOptions struct {
	// Profile supplies values for the fields that are zero. Use "jobs" for work that takes seconds to hours, or
	// "events" for large numbers of short jobs. docs/reference/group-rules.md lists their rules. Default: none.
	Profile string

	// Invisible is the length of a lease, unless the consumer or the message sets one. Default: 30 s.
	Invisible time.Duration
	// MaxInvisible is the maximum length of a lease or of one renewal. Default and maximum: 6 h.
	MaxInvisible time.Duration
	// MaxRenewals is the maximum number of renewals per attempt. A negative value or UnlimitedRenewals means no limit.
	// Default: 3.
	MaxRenewals int
	// MaxTotal is the maximum duration of an attempt, including renewals. A negative value removes the limit. Default:
	// no limit.
	MaxTotal time.Duration

	// Heartbeat is the time between a consumer's heartbeats. SessionTimeout is the time without a heartbeat after which
	// the broker releases the consumer's leases. Default: 3 s and 10 s. The broker logs a warning if the timeout is
	// shorter than three intervals, because a late heartbeat could then end a healthy session.
	Heartbeat, SessionTimeout time.Duration
	// Heartbeats selects a preset for Heartbeat and SessionTimeout, if they are zero: "realtime" (1 s and 3 s),
	// "standard" (3 s and 10 s) or "tolerant" (5 s and 30 s). It overrides Profile.
	Heartbeats string

	// BackOff selects how the wait before a retry grows from BackOffMin (default: 1 s) to BackOffMax (default: 5 min).
	// The default is BackOffExponential; to select it in UpdateGroupWith, use BackOffExponentialAgain.
	BackOff                BackOff
	BackOffMin, BackOffMax time.Duration

	// MaxFailures, MaxExpiries and MaxSessionLosses are the numbers of failed attempts, expired leases and lost
	// sessions that make a message a dead letter, from 1 to 254. A negative value removes the limit. Default: no limit.
	// From 3 on, MaxSessionLosses counts only the attempts that ran alone after two earlier losses.
	MaxFailures, MaxExpiries, MaxSessionLosses int
	// DeadFor is how long the group keeps a dead letter. A negative value means forever. Default: 30 days.
	DeadFor time.Duration
	// KeepResults is how long the group keeps the result of a job, from 1 s. A shorter time also applies to the results
	// that are already stored. A negative value means forever. Default: 24 hours.
	KeepResults time.Duration

	// MaxInFlight is the maximum number of the group's leases per queue. Default and maximum: 10,000.
	MaxInFlight int
	// MaxRunning is the maximum number of leased messages of the whole group, across all its consumers and topics. Such
	// a group does not prefetch. A negative value removes the limit. Default: no limit.
	MaxRunning int
	// Hold is how long the group's unfinished messages are protected from retention after its last session has ended. A
	// negative value means forever, which is the default.
	Hold time.Duration
	// From is where the group starts in a topic that it has not read before. Latest means the time of this call, and
	// AtOffset is not allowed. Default: Earliest.
	From Position
	// Ordered runs messages with the same order key one at a time, in order. Unordered turns that off in an update. If
	// OnDead is OnDeadHold, a dead letter blocks its key until it is retried or dropped.
	Ordered, Unordered bool
	OnDead             OnDead
	// Fair starts the next message of the order key that has the fewest leased messages, so that the backlog of one
	// key does not delay the others. Unfair turns that off in an update. A fair group cannot be ordered or assigned.
	Fair, Unfair bool
	// MaxPerKey is the maximum number of leased messages per order key, and MaxKeyRate is the maximum number that start
	// per key and KeyRatePer, evenly spaced. A negative value removes the limit, and the rate's period with it. Default: no
	// limit. KeyRatePer is from 1 s (the default) to 1 h. Client.SetKeyLimit overrides the limits for a single key.
	MaxPerKey, MaxKeyRate int
	KeyRatePer            time.Duration
	// MaxRate is the maximum number of messages that the group starts per RatePer, across all its consumers and topics.
	// Starts are evenly spaced, and retries count. A negative value removes the limit and resets RatePer. Default: no
	// limit. RatePer is from 1 s (the default) to 30 days, and does not apply to MaxKeyRate.
	MaxRate int
	RatePer time.Duration
	// Burst is how many messages MaxRate lets start at once after an idle time, and KeyBurst is the same for the rate of
	// each key, including a key's own. No period has more starts than its rate. Default: 1, which is even spacing.
	Burst, KeyBurst int
	// Budget is how many units, such as tokens, the group's jobs may book in any BudgetPer, which is from 1 s to 30 days.
	// KeyBudget is the same for the jobs of each order key, and KeyBudgetPer is at most an hour. A budget needs its
	// period. Default: no budget. In an update, a negative value removes one.
	Budget, KeyBudget       int
	BudgetPer, KeyBudgetPer time.Duration
	// Assigned assigns each queue to one consumer, which reads it in order and commits offsets; see
	// Consumer.RunAssigned. Unassigned turns that off in an update. The mode can change only while the group has no
	// consumer. Move is how long a consumer has to hand over a queue. Default: 30 s.
	Assigned, Unassigned bool
	Move                 time.Duration
	// Stalled is the time without a finished message or reported progress after which a handler, and thereby its
	// consumer, is stalled. A negative value means never. Default: 10 min. With OnStalledRelease, the broker also
	// releases the leases of stalled handlers.
	Stalled   time.Duration
	OnStalled OnStalled
	// Pause stops deliveries for this long from now, or until admin.ResumeGroup if it is negative.
	Pause time.Duration
}

// BackOff selects how the wait before a retry grows.
type BackOff uint8

// The kinds of back-off.
const (
	BackOffExponential BackOff = BackOff(protocol.BackOffExponential) // doubles from BackOffMin to BackOffMax, with jitter
	BackOffNone        BackOff = BackOff(protocol.BackOffNone)        // no wait
	BackOffFixed       BackOff = BackOff(protocol.BackOffFixed)       // always BackOffMin
	BackOffLevels      BackOff = BackOff(protocol.BackOffLevels)      // 10s 30s 1m 2m 3m 4m 5m 6m 7m 8m 9m 10m 20m 30m 1h 2h

	// BackOffExponentialAgain selects BackOffExponential in an update, where zero means no change.
	BackOffExponentialAgain BackOff = BackOff(protocol.BackOffExponentialAgain)
)

// String returns the value of the flag --back-off.
func (b BackOff) String() string { return protocol.BackOff(b).String() }

// LogValue logs the name instead of the number.
func (b BackOff) LogValue() slog.Value { return slog.StringValue(b.String()) }

// OnDead selects whether a dead letter in an ordered group blocks the later messages of its order key.
type OnDead uint8

const (
	// OnDeadFree lets the later messages of the key run.
	OnDeadFree OnDead = OnDead(protocol.OnDeadFree)
	// OnDeadHold blocks the later messages of the key until the dead letter is retried or dropped.
	OnDeadHold OnDead = OnDead(protocol.OnDeadHold)
	// OnDeadFreeAgain selects OnDeadFree in an update, where zero means no change.
	OnDeadFreeAgain OnDead = OnDead(protocol.OnDeadFreeAgain)
)

// OnStalled selects what happens to the leases of a stalled consumer.
type OnStalled uint8

const (
	// OnStalledMark only marks the consumer as stalled.
	OnStalledMark OnStalled = OnStalled(protocol.OnStalledMark)
	// OnStalledRelease also releases the leases of the stalled handlers, or all leases if no handler makes progress.
	OnStalledRelease OnStalled = OnStalled(protocol.OnStalledRelease)
	// OnStalledMarkAgain selects OnStalledMark in an update, where zero means no change.
	OnStalledMarkAgain OnStalled = OnStalled(protocol.OnStalledMarkAgain)
)

// CreateGroupWith creates a group. If the name is taken, the error matches ErrExists. The rules that o sets, other than by its
// Profile, override what workers declare.
func (c *Client) CreateGroupWith(ctx context.Context, name string, o GroupOptions) error {
	return c.putOptions(ctx, true, name, o)
}

// UpdateGroupWith changes the rules of a group, as CreateGroupWith sets them. Existing sessions keep their heartbeat interval and
// timeout.
func (c *Client) UpdateGroupWith(ctx context.Context, name string, o GroupOptions) error {
	return c.putOptions(ctx, false, name, o)
}

func (c *Client) putOptions(ctx context.Context, create bool, name string, o GroupOptions) error {
	all, err := o.rules(opOfRules(create))
	if err != nil {
		return err
	}
	o.Profile = ""
	named, _ := o.rules(opOfRules(create))
	return c.putRules(ctx, create, name, named, all)
}

func opOfRules(create bool) protocol.Opcode {
	if create {
		return protocol.OpCreateGroup
	}
	return protocol.OpUpdateGroup
}

// putRules sets the rules all, of which those in named become the operator's.
func (c *Client) putRules(ctx context.Context, create bool, name string, named, all protocol.GroupRules) error {
	if !create && named == all { // as in every UPDATE_GROUP
		return c.putGroup(ctx, protocol.OpUpdateGroup, name, all)
	}
	if err := (&protocol.GroupRequest{Name: name, Rules: all}).Validate(); err != nil {
		return refused(opOfRules(create), err)
	}
	return c.admin(ctx, protocol.OpPutRules, nil, protocol.NewPutRules(create, name, named, all), nil)
}

func (c *Client) putGroup(ctx context.Context, op protocol.Opcode, name string, rules protocol.GroupRules) error {
	request := protocol.GroupRequest{Name: name, Rules: rules}
	return c.admin(ctx, op, request.Validate(), &request, nil)
}

// rules converts o to GroupRules. Each option sets the rule with the same field name, ignoring the suffix Ms. The
// request's Validate checks the values later.
func (o *GroupOptions) rules(op protocol.Opcode) (r protocol.GroupRules, err error) {
	if o.Budget > 0 && o.BudgetPer == 0 || o.KeyBudget > 0 && o.KeyBudgetPer == 0 {
		return r, invalid(op, "a budget needs its period: set BudgetPer beside Budget, and KeyBudgetPer beside KeyBudget")
	}
	options, fields := reflect.ValueOf(o).Elem(), reflect.TypeFor[protocol.GroupRules]()
	for i := range protocol.Rules { // in the order of the fields
		x := &protocol.Rules[i]
		option := options.FieldByName(strings.TrimSuffix(fields.Field(i).Name, "Ms"))
		if !option.IsValid() {
			continue
		}
		var value int64
		switch v := option.Interface().(type) {
		case time.Duration:
			if value = v.Milliseconds(); v < 0 {
				value = -1
			} else if v%time.Millisecond != 0 {
				return r, invalid(op, "invalid %s %v: must be whole milliseconds", x.Name, v)
			}
		case int:
			if value = int64(v); v == UnlimitedRenewals && x.Unlimited != 0 && x.Unlimited <= uint64(v) {
				value = -1
			}
		case BackOff:
			value = int64(v)
		case Position:
			from, err := v.from(op)
			if err != nil {
				return r, err
			}
			x.Set(&r, from)
			continue
		case OnDead:
			value = int64(v)
		case OnStalled:
			value = int64(v)
		case bool:
			if v {
				value = 1
			}
		}
		wire := uint64(value)
		if value < 0 {
			wire = max(x.Unlimited, x.Zero) // no limit
		}
		if value < 0 && wire == 0 || value > 0 && wire == x.Unlimited || !x.Set(&r, wire) {
			return r, invalid(op, "%s %v is out of range", x.Name, option)
		}
	}
	if o.Heartbeats != "" {
		p, err := protocol.HeartbeatsNamed(o.Heartbeats)
		if err != nil {
			return r, refused(op, err)
		}
		r = p.Complete(r)
	}
	if o.Profile != "" {
		p, err := protocol.ProfileNamed(o.Profile)
		if err != nil {
			return r, refused(op, err)
		}
		r = p.Complete(r)
	}
	return r, nil
}

// groupByKey handles the push GROUP_BY_KEY: a session's group now orders or limits messages by key.
func (c *Client) groupByKey(m protocol.GroupByKey) {
	c.mu.Lock()
	s := c.sessions[m.Session]
	c.mu.Unlock()
	if s != nil {
		s.mayHaveRates.Store(!m.Unrated)
		s.byKey.Store(true)
	}
}

// These calls are for programs that treat all rules alike, by the tables protocol.Rules and protocol.TopicRuleTable.

// groupRules returns the rules that a group enforces, in a form that can create a group. If MaxFailures, MaxExpiries
// or MaxSessionLosses was never set, it is 255 (no limit) here, whereas ShowGroup reports its default.
//
// Errors: ErrGroupNotFound.
func (c *Client) groupRules(ctx context.Context, name string) (protocol.GroupRules, error) {
	var answer protocol.GroupRequest
	request := &protocol.NameRequest{Name: name}
	if err := c.admin(ctx, protocol.OpShowRules, protocol.CheckName("group", name), request, &answer); err != nil {
		return protocol.GroupRules{}, err
	}
	return answer.Rules.WithLaterDefaults(), nil // an older broker lacks the newest rules
}
