package client

import (
	"context"
	"reflect"
	"strings"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// GroupOptions are the settings of a group. A zero field stands for the default, in UpdateGroupWith for what it was.
// Times are whole milliseconds.
type GroupOptions struct {
	// Profile is a set of settings by name, for those of this struct that are zero: "jobs" for work of seconds to hours
	// that is not tried for ever, "events" for work of milliseconds to seconds in great numbers. docs/GUIDE.md lists what
	// is in them. Default: none.
	Profile string

	// Invisible is the length of a lease when the consumer asks for no other. Default: 30 s.
	Invisible time.Duration
	// MaxInvisible is the longest lease, and the longest renewal. Default: 6 h, which is the most.
	MaxInvisible time.Duration
	// MaxRenewals of one lease. Default: 3; negative, or UnlimitedRenewals: any number.
	MaxRenewals int
	// MaxTotal is the longest that a lease gets with all its renewals. Default: no limit; negative: none any more.
	MaxTotal time.Duration

	// Heartbeat is the time between two signs of life of a consumer, SessionTimeout the silence after which others
	// get its messages. Default: 3 s and 10 s. With a timeout below three heartbeats a late one can end a session
	// that is well: the broker takes it, and warns in its log.
	Heartbeat, SessionTimeout time.Duration
	// Heartbeats is both by name, for those of them that are zero: "realtime" 1 s and 3 s, "standard" 3 s and 10 s,
	// "tolerant" 5 s and 30 s. It goes before Profile.
	Heartbeats string

	// BackOff is how the wait after a failed attempt grows, from BackOffMin (default: 1 s) to BackOffMax (5 min).
	// Default: BackOffExponential, for which UpdateGroupWith has BackOffExponentialAgain.
	BackOff                BackOff
	BackOffMin, BackOffMax time.Duration

	// MaxFailures, MaxExpiries and MaxSessionLosses are how many attempts at a message may fail, let their lease
	// expire, or lose their session. The last of them makes the message a dead letter. 1 to 254. Default: no limit;
	// negative: none any more.
	MaxFailures, MaxExpiries, MaxSessionLosses int
	// DeadFor is for how long the group keeps a dead letter that nobody retries or drops. Default: 30 days; negative:
	// for ever.
	DeadFor time.Duration

	// MaxInFlight is how many leases the group may have on one queue. Default: 10,000, which is the most.
	MaxInFlight int
	// Hold is for how long the group keeps messages from retention after its last consumer has left. Default: 7 days;
	// negative: for ever.
	Hold time.Duration
	// From is where the group begins with each topic that it reads for the first time: Latest is the moment of this call.
	// Not an offset. Default: Earliest.
	From Position
	// Ordered has the messages of one order key run one at a time, in their order. Unordered takes it away. With
	// OnDead: OnDeadHold a dead letter holds back its key until it is retried or dropped.
	Ordered, Unordered bool
	OnDead             OnDead
	// MaxPerKey is how many messages of one order key run at once, MaxKeyRate how many start in a second. Default: no
	// limit; negative: none any more. SetKeyLimit has limits for single keys.
	MaxPerKey, MaxKeyRate int
	// Assigned has each queue belong to one consumer at a time, which reads it in order and commits offsets:
	// Consumer.RunAssigned. Unassigned takes it away. It changes only while the group has no consumer. Move is how long
	// a consumer may finish with a queue that another is to have. Default: 30 s.
	Assigned, Unassigned bool
	Move                 time.Duration
	// Stalled is after how long a consumer that holds messages, finishes none and reports no progress is shown as
	// stalled. Default: 10 min; negative: never. With OnStalled: OnStalledRelease others get its messages then.
	Stalled   time.Duration
	OnStalled OnStalled
	// Pause is for how long from now the group's consumers get no message; negative: until ResumeGroup. See PauseGroup.
	Pause time.Duration
}

// CreateGroupWith makes a group. A status of GROUP_EXISTS says that the name is taken.
func (c *Client) CreateGroupWith(ctx context.Context, name string, o GroupOptions) error {
	rules, err := o.rules(protocol.OpCreateGroup)
	if err != nil {
		return err
	}
	return c.CreateGroup(ctx, name, rules)
}

// UpdateGroupWith changes the settings of a group. Consumers that are registered keep the heartbeats and timeouts that
// they were told.
func (c *Client) UpdateGroupWith(ctx context.Context, name string, o GroupOptions) error {
	rules, err := o.rules(protocol.OpUpdateGroup)
	if err != nil {
		return err
	}
	return c.UpdateGroup(ctx, name, rules)
}

// rules are o as the request has them: an option is the rule whose field has the same name. What is legal is checked
// with the request.
func (o *GroupOptions) rules(op protocol.Opcode) (r GroupRules, err error) {
	options, fields := reflect.ValueOf(o).Elem(), reflect.TypeFor[GroupRules]()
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
				return r, invalid(op, "%s of %v, whole milliseconds are legal", x.Name, v)
			}
		case int:
			if value = int64(v); v == UnlimitedRenewals && x.Unlimited != 0 {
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
			return r, invalid(op, "%s %v is beyond what is legal", x.Name, option)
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
