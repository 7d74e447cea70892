package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// KeyLimit limits the messages of one order key in a group. An omitted limit is that of the group, and follows its
// changes. NoKeyLimit exempts the key from the group's limit.
//
//	KeyLimit{Rate: 600, RatePer: time.Minute}
//	KeyLimit{Running: new(50), Rate: NoKeyLimit}
//	KeyLimit{Budget: 50_000, BudgetPer: time.Minute}
type KeyLimit struct {
	Running   *int // maximum number of leased messages, at least 1
	PerSecond int  // maximum number of starts per second, from 1 to 100,000; 0 if Rate is set

	// Rate is the maximum number of starts per RatePer, from 1 to 100,000. It replaces PerSecond for a longer period, of
	// up to an hour.
	Rate    int
	RatePer time.Duration

	// Budget is how many units the key's jobs may book in any BudgetPer, which is from 1 s to 1 h and has no default.
	Budget    int
	BudgetPer time.Duration
}

// NoKeyLimit means no limit in a field of KeyLimit.
const NoKeyLimit = -1

// SetKeyLimit replaces the limits of one order key, which override GroupOptions.MaxPerKey, MaxKeyRate and KeyBudget.
// They apply at once, but do not stop running handlers. A paused key stays paused, unless limit has Running.
//
// Errors: ErrGroupNotFound; ErrInvalid, also if limit is empty; ErrUnsupported for a Budget while a broker or a node of
// its cluster runs version 0.12.
func (c *Client) SetKeyLimit(ctx context.Context, group, key string, limit KeyLimit) error {
	r, err := limit.request(group, key)
	if err == nil {
		_, err = c.changeKey(ctx, r)
	}
	return err
}

// request returns the request that gives a key these limits.
func (l KeyLimit) request(group, key string) (*protocol.ChangeLimitsRequest, error) {
	const op = protocol.OpChangeLimits
	rate, per := l.PerSecond, time.Second
	if l.Rate != 0 || l.RatePer != 0 {
		rate, per = l.Rate, l.RatePer
	}
	if rate == NoKeyLimit {
		per = time.Second
	}
	switch {
	case l == KeyLimit{}:
		return nil, invalid(op, "the KeyLimit is empty: use PauseKey to pause the key, or ClearKeyLimit to remove its limits")
	case l == KeyLimit{PerSecond: NoKeyLimit}: // this paused the key until version 0.12, and still compiles
		return nil, invalid(op, "KeyLimit{PerSecond: NoKeyLimit} is ambiguous: use PauseKey to pause the key, "+
			"or KeyLimit{Rate: NoKeyLimit} to lift its rate")
	case l.PerSecond != 0 && (l.Rate != 0 || l.RatePer != 0):
		return nil, invalid(op, "a key's limit has either PerSecond, or Rate and RatePer")
	case rate < NoKeyLimit || rate > protocol.MaxKeyRate || rate == 0 && l.RatePer != 0:
		return nil, invalid(op, "a rate of %d, but 1 to %d are legal", rate, protocol.MaxKeyRate)
	case !isKeyPeriod(per):
		return nil, invalid(op, "the period of a key's rate is %v, but must be from 1s to 1h, in whole milliseconds", per)
	case l.Budget < NoKeyLimit || int64(l.Budget) >= int64(protocol.UnlimitedUnits) || l.Budget == 0 && l.BudgetPer != 0:
		return nil, invalid(op, "a budget of %d, but 1 to %d are legal", l.Budget, protocol.UnlimitedUnits-1)
	case l.Budget > 0 && l.BudgetPer == 0:
		return nil, invalid(op, "a budget needs its period: set BudgetPer beside Budget")
	case l.Budget > 0 && !isKeyPeriod(l.BudgetPer):
		return nil, invalid(op, "the period of a key's budget is %v, but must be from 1s to 1h, in whole milliseconds",
			l.BudgetPer)
	}
	// The conversions turn NoKeyLimit into UnlimitedPerKey and UnlimitedUnits.
	r := &protocol.ChangeLimitsRequest{
		SetRunning: true, SetRate: true, Starts: uint32(rate), SetBudget: true, Budget: uint32(l.Budget),
		Group: group, Key: key,
	}
	if l.Budget > 0 {
		r.BudgetPeriodMs = uint32(l.BudgetPer.Milliseconds())
	}
	if per != time.Second {
		r.PeriodMs = uint32(per.Milliseconds())
	}
	switch {
	case l.Running == nil:
	case *l.Running == 0:
		return nil, invalid(op, "a limit of 0 leased messages: use PauseKey to pause the key")
	case *l.Running < NoKeyLimit || int64(*l.Running) >= int64(protocol.UnlimitedPerKey):
		return nil, invalid(op, "the limit of %d leased messages is out of range", *l.Running)
	default:
		r.Running, r.PauseMs = uint32(*l.Running), protocol.EndPause
	}
	return r, nil
}

func isKeyPeriod(per time.Duration) bool {
	return per >= time.Second && per <= protocol.MaxKeyRatePerMs*time.Millisecond && per%time.Millisecond == 0
}

// ClearKeyLimit removes a key's own limits, so that the group's limits apply again, and ends its pause.
//
// Errors: ErrGroupNotFound.
func (c *Client) ClearKeyLimit(ctx context.Context, group, key string) error {
	r := &protocol.SetKeyLimitRequest{Delete: true, Group: group, Key: key}
	return c.admin(ctx, protocol.OpSetKeyLimit, r.Validate(), r, nil)
}

// PauseKey stops the deliveries of one order key until ResumeKey. Running handlers continue, and the key keeps its
// limits. The pause survives a restart of the broker.
//
// Errors: ErrGroupNotFound; ErrInvalid.
func (c *Client) PauseKey(ctx context.Context, group, key string) error {
	_, err := c.changeKey(ctx, &protocol.ChangeLimitsRequest{PauseMs: protocol.PauseForever, Group: group, Key: key})
	return err
}

// PauseKeyFor stops the deliveries of one order key for the time d, as after a Retry-After. It never shortens another
// pause, and does nothing unless d is positive. The right to consume in the group suffices for up to 24 hours.
//
// Errors: ErrGroupNotFound; ErrInvalid; ErrUnsupported while a broker or a node of its cluster runs version 0.12.
func (c *Client) PauseKeyFor(ctx context.Context, group, key string, d time.Duration) error {
	if d <= 0 {
		return nil
	}
	_, err := c.changeKey(ctx, &protocol.ChangeLimitsRequest{PauseMs: pauseLengthMs(d), Group: group, Key: key})
	return err
}

// PauseGroupFor is PauseKeyFor for all messages of a group. A broker of 0.12 needs the right to manage the group.
//
// Errors: ErrGroupNotFound.
func (c *Client) PauseGroupFor(ctx context.Context, group string, d time.Duration) error {
	if d <= 0 {
		return nil
	}
	r := &protocol.ChangeLimitsRequest{PauseMs: pauseLengthMs(d), Group: group, WholeGroup: true}
	if err := c.admin(ctx, protocol.OpChangeLimits, r.Validate(), r, nil); !errors.Is(err, ErrUnsupported) {
		return err
	}
	rules, err := c.groupRules(ctx, group)
	if err != nil || rules.PauseMs >= r.PauseMs { // UPDATE_GROUP would replace the longer pause
		return err
	}
	update := &protocol.GroupRequest{Name: group, Rules: protocol.GroupRules{PauseMs: r.PauseMs}}
	return c.admin(ctx, protocol.OpUpdateGroup, nil, update, nil)
}

// pauseLengthMs rounds a positive time up to milliseconds.
func pauseLengthMs(d time.Duration) uint64 { return uint64((d-1)/time.Millisecond) + 1 }

// ResumeKey ends the pause of an order key, and leaves its limits as they are. It does nothing if the key is not paused.
//
// Errors: ErrGroupNotFound; ErrInvalid.
func (c *Client) ResumeKey(ctx context.Context, group, key string) error {
	_, err := c.changeKey(ctx, &protocol.ChangeLimitsRequest{PauseMs: protocol.EndPause, Group: group, Key: key})
	return err
}

// changeKey sends r. A broker of 0.12, or a cluster with such a node, can only replace both limits of a key, and stores
// a pause as a limit of 0. changeKey then sends the nearest such request, and returns it.
func (c *Client) changeKey(ctx context.Context, r *protocol.ChangeLimitsRequest) (*protocol.SetKeyLimitRequest, error) {
	err := c.admin(ctx, protocol.OpChangeLimits, r.Validate(), r, nil)
	if !errors.Is(err, ErrUnsupported) {
		return nil, err
	}
	if r.HasTimedPause() {
		return nil, fmt.Errorf("a timed pause of a key needs version 0.13 on every node of the broker: %w", err)
	}
	if r.Budget != 0 {
		return nil, fmt.Errorf("the budget of a key needs version 0.13 on every node of the broker: %w", err)
	}
	rules, err := c.groupRules(ctx, r.Group)
	if err != nil {
		return nil, err
	}
	keys, err := c.listKeys(ctx, r.Group)
	if err != nil {
		return nil, err
	}
	whole := wholeKeyLimit(r, &rules, &keys)
	if whole == nil {
		return nil, nil
	}
	return whole, c.admin(ctx, protocol.OpSetKeyLimit, whole.Validate(), whole, nil)
}

// wholeKeyLimit returns the SET_KEY_LIMIT request that stands in for r, or nil if r changes nothing. It copies the
// limits that the key shares with its group.
func wholeKeyLimit(
	r *protocol.ChangeLimitsRequest, rules *protocol.GroupRules, keys *protocol.ListKeysAnswer,
) *protocol.SetKeyLimitRequest {
	ofGroup := protocol.SetKeyLimitRequest{
		Running:   cmp.Or(rules.MaxPerKey, protocol.UnlimitedPerKey),
		PerSecond: cmp.Or(rules.MaxKeyRate, protocol.UnlimitedPerKey), Group: r.Group, Key: r.Key,
	}
	if rules.MaxKeyRate != 0 && protocol.IsLongPeriod(rules.KeyRatePerMs) {
		ofGroup.PeriodMs = rules.KeyRatePerMs
	}
	whole := ofGroup
	if i := slices.IndexFunc(keys.Rows, func(k protocol.KeyRow) bool { return k.Own && k.Key == r.Key }); i >= 0 {
		whole.Running, whole.PerSecond, whole.PeriodMs = keys.Rows[i].MostAtOnce, keys.Rows[i].PerSecond, longPeriodMs(keys, i)
	}
	wasPaused, resumes := whole.Running == 0, r.PauseMs == protocol.EndPause
	if r.SetRate && r.Starts == 0 {
		whole.PerSecond, whole.PeriodMs = ofGroup.PerSecond, ofGroup.PeriodMs
	} else if r.SetRate {
		whole.PerSecond, whole.PeriodMs = r.Starts, r.PeriodMs
	}
	if r.PauseMs == protocol.PauseForever || wasPaused && !resumes {
		whole.Running = 0
	} else if r.SetRunning || wasPaused {
		whole.Running = cmp.Or(r.Running, ofGroup.Running)
	}
	switch onlyResumes := resumes && !r.SetRunning && !r.SetRate; {
	case onlyResumes && !wasPaused:
		return nil
	case onlyResumes && whole == ofGroup: // a copy would not follow the group's limits
		return &protocol.SetKeyLimitRequest{Delete: true, Group: r.Group, Key: r.Key}
	}
	return &whole
}

// Key describes an order key that has its own limits, a pause or blocked messages. In a fair group, Waiting also counts
// the key's ready messages.
type Key struct {
	Key     string // empty for the messages without an order key in a fair group
	Running uint32 // leased messages
	Waiting uint64 // blocked messages, including one that is about to be delivered

	// Limit has the limits that apply while the key is not paused, whether they are its own or the group's. Its Running
	// is never nil, but 0 if a broker of 0.12 has paused the key. Its Budget is 0 if neither the key nor the group sets
	// one.
	Limit      KeyLimit
	Own        bool // OwnRunning, OwnRate or OwnBudget is set
	OwnRunning bool // Limit.Running is the key's own rather than the group's
	OwnRate    bool // the rate is the key's own
	OwnBudget  bool // the budget is the key's own

	Booked uint64 // the units that count against the key's budget now

	// Paused reports whether the key is paused. PauseLeft is the remaining time, or 0 if the pause has no end.
	Paused    bool
	PauseLeft time.Duration
}

// Keys returns a group's order keys that have their own limits or a pause, and the 100 other keys with the most blocked
// messages. Keys with more blocked messages come first. The list is cut off at 8 MiB.
//
// Errors: ErrGroupNotFound.
func (c *Client) Keys(ctx context.Context, group string) ([]Key, error) {
	a, err := c.listKeys(ctx, group)
	if err != nil {
		return nil, err
	}
	list := make([]Key, 0, len(a.Rows))
	for i, x := range a.Rows {
		k := Key{Key: x.Key, Running: x.Running, Waiting: x.Waiting, Paused: x.MostAtOnce == 0}
		k.OwnRunning, k.OwnRate = x.Own && !k.Paused, x.Own
		var own protocol.KeyOverride
		if i < len(a.Overrides) {
			own = a.Overrides[i]
			k.OwnBudget, k.Booked = own.OwnBudget, own.Booked
			k.OwnRunning, k.OwnRate, x.MostAtOnce = own.OwnRunning, own.OwnRate, own.MostAtOnce
			k.Paused, k.PauseLeft = pauseOf(own.PauseMs)
		}
		k.Own = k.OwnRunning || k.OwnRate || k.OwnBudget
		k.Limit = KeyLimit{Running: new(keyLimit(x.MostAtOnce)), PerSecond: keyLimit(x.PerSecond)}
		if ms := longPeriodMs(&a, i); ms != 0 {
			k.Limit.PerSecond, k.Limit.Rate, k.Limit.RatePer = 0, k.Limit.PerSecond, time.Duration(ms)*time.Millisecond
		}
		if own.Budget != 0 {
			k.Limit.Budget, k.Limit.BudgetPer = int(own.Budget), milliseconds(own.BudgetPeriodMs)
		} else if own.OwnBudget {
			k.Limit.Budget = NoKeyLimit
		}
		list = append(list, k)
	}
	return list, nil
}

func (c *Client) listKeys(ctx context.Context, group string) (a protocol.ListKeysAnswer, err error) {
	request := &protocol.NameRequest{Name: group}
	err = c.admin(ctx, protocol.OpListKeys, protocol.CheckExistingName("group", group), request, &a)
	return a, err
}

// longPeriodMs returns the period of the rate in a row, or 0 for a second.
func longPeriodMs(a *protocol.ListKeysAnswer, row int) uint32 {
	if row < len(a.PeriodsMs) && protocol.IsLongPeriod(a.PeriodsMs[row]) {
		return a.PeriodsMs[row]
	}
	return 0
}

func keyLimit(n uint32) int {
	if n == protocol.UnlimitedPerKey {
		return NoKeyLimit
	}
	return int(n)
}
