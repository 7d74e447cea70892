package client

import (
	"context"
	"iter"
	"reflect"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// GroupInfo is the result of Client.ShowGroup.
type GroupInfo struct {
	Name    string
	ID      uint32 // never reused, even after the group is deleted
	Version uint64 // grows whenever a session starts or ends
	IdleMs  uint64 // time without a session; retrying dead letters resets it
	Rules   GroupRules

	Sessions []SessionInfo // at most 4,096
	Cursors  []CursorInfo  // the group's progress in each queue that it reads; at most 16,384
	// SessionsLeftOff and CursorsLeftOff count what did not fit.
	SessionsLeftOff, CursorsLeftOff uint32
}

// GroupRules are the rules of a group as the broker reports them, with defaults filled in and times in milliseconds.
// GroupOptions explains each rule under the same name, without the suffix Ms. The largest value of a field's type means
// "no limit", "never" or "forever".
type GroupRules struct {
	InvisibleMs, MaxInvisibleMs uint32
	MaxRenewals                 uint16 // math.MaxUint16 means no limit
	MaxTotalMs                  uint64 // 0 means no limit

	HeartbeatMs, SessionTimeoutMs uint32

	BackOff                    BackOff
	BackOffMinMs, BackOffMaxMs uint32
	// These three limits are reported as 16, 5 and 3 if they were never set, but are then not enforced.
	MaxFailures, MaxExpiries, MaxSessionLosses uint8
	DeadForMs, KeepResultsMs                   uint64 // math.MaxUint64 means forever

	MaxInFlight uint32
	MaxRunning  uint32 // 0 means no limit
	HoldMs      uint64 // math.MaxUint64 means forever
	From        uint64 // in Unix milliseconds; 0 means the earliest message

	Ordered, Fair         bool
	OnDead                OnDead
	MaxPerKey, MaxKeyRate uint32 // 0 means no limit
	KeyRatePerMs          uint32
	MaxRate, RatePerMs    uint32 // a MaxRate of 0 means no limit
	Burst, KeyBurst       uint32 // 1 means even spacing

	Budget, BudgetPerMs       uint32 // a Budget of 0 means none
	KeyBudget, KeyBudgetPerMs uint32

	Assigned bool
	MoveMs   uint32

	StalledMs uint64 // math.MaxUint64 means never
	OnStalled OnStalled
	PauseMs   uint64 // the remaining time of a pause; 0 if there is none, and math.MaxUint64 if it has no end
}

// groupRulesOf copies each field from the rule of the same name.
func groupRulesOf(wire protocol.GroupRules) (rules GroupRules) {
	for field, value := range reflect.ValueOf(&rules).Elem().Fields() {
		value.Set(reflect.ValueOf(wire).FieldByName(field.Name).Convert(field.Type))
	}
	return rules
}

// SessionInfo describes a registered consumer in GroupInfo.
type SessionInfo struct {
	Session    uint64 // the value of Session.ID
	ConsumerID string
	ClientInfo string
	Leases     uint32 // number of leased messages
	SilentMs   uint32 // time since the broker last heard from the session
}

// CursorInfo describes a group's progress in one queue, in GroupInfo.
type CursorInfo struct {
	Topic   string
	Queue   uint16
	Next    uint64 // the first offset that was never leased
	End     uint64 // the offset that the next message will get
	Leased  uint64 // leased messages
	Waiting uint64 // messages that are retrying, or ready again after an earlier lease
	Settled uint64 // messages that are done
	Skipped uint64 // messages that the tag filter excluded, or that precede the group's start
	Dropped uint64 // messages that retention deleted before they were done
}

// ShowGroup returns a group's rules, sessions and positions.
//
// Errors: ErrGroupNotFound.
func (c *Client) ShowGroup(ctx context.Context, name string) (*GroupInfo, error) {
	a, err := c.showGroup(ctx, name)
	if err != nil {
		return nil, err
	}
	info := &GroupInfo{
		Name: a.Name, ID: a.ID, Version: a.Version, IdleMs: a.IdleMs, Rules: groupRulesOf(a.Rules),
		SessionsLeftOff: a.SessionsLeftOff, CursorsLeftOff: a.CursorsLeftOff,
	}
	for _, x := range a.Sessions {
		info.Sessions = append(info.Sessions, SessionInfo(x))
	}
	for _, x := range a.Cursors {
		info.Cursors = append(info.Cursors, CursorInfo(x))
	}
	return info, nil
}

func (c *Client) showGroup(ctx context.Context, name string) (*protocol.ShowGroupAnswer, error) {
	answer := new(protocol.ShowGroupAnswer)
	err := c.admin(ctx, protocol.OpShowGroup, protocol.CheckName("group", name), &protocol.NameRequest{Name: name}, answer)
	answer.Rules = answer.Rules.WithLaterDefaults() // an older broker lacks the newest rules
	return answer, err
}

// hiddenGroups returns, by topic name, the number of groups that read the topic and that the user has no right to see.
// Backlog and FindJob leave those groups out. Topics without hidden groups have no entry.
func (c *Client) hiddenGroups(ctx context.Context) (map[string]int, error) {
	var a protocol.ListHiddenAnswer
	if c.link.connector.login.knowsUser() { // nothing is hidden on a broker without users
		if err := c.admin(ctx, protocol.OpListHidden, nil, nil, &a); err != nil {
			return nil, err
		}
	}
	hidden := make(map[string]int, len(a.Topics))
	for _, x := range a.Topics {
		hidden[x.Topic] = int(x.Groups)
	}
	return hidden, nil
}

// SessionStatus describes a live session.
type SessionStatus struct {
	ID         uint64
	Group      string
	ConsumerID string
	ClientInfo string        // the consumer's RegisterOptions.ClientInfo
	Age        time.Duration // time since registration; 0 if that was before the broker started
	Silent     time.Duration // time since the broker last heard from the session
	Leases     int           // number of leased messages
	Acked      uint64        // acks since registration, or since the broker started
	Oldest     time.Duration // age of the oldest lease
	Stalled    time.Duration // time without a finished message or progress; 0 unless stalled

	// AfterCrash and AfterFreeze are how soon the session would end, so that other consumers get its jobs, if its process
	// died or fell silent. AfterCrash is 0 with a will.
	AfterCrash, AfterFreeze time.Duration
}

// Sessions lists the live sessions of a group, or of all groups if group is empty. Within a group, the oldest session
// comes first. The iteration stops at the first error.
//
// Errors: ErrGroupNotFound.
func (c *Client) Sessions(ctx context.Context, group string) iter.Seq2[*SessionStatus, error] {
	return func(yield func(*SessionStatus, error) bool) {
		groups := []protocol.GroupSummary{{Name: group, Sessions: 1}}
		if group == "" {
			var err error
			if groups, err = c.listGroups(ctx); err != nil {
				yield(nil, err)
				return
			}
		}
		for i := range groups {
			if groups[i].Sessions > 0 && !c.sessionsOf(ctx, groups[i].Name, group == "", yield) {
				return
			}
		}
	}
}

func (c *Client) listGroups(ctx context.Context) ([]protocol.GroupSummary, error) {
	var answer protocol.ListGroupsAnswer
	err := c.admin(ctx, protocol.OpListGroups, nil, nil, &answer)
	return answer.Groups, err
}

// sessionsOf yields the sessions of one group, and reports whether to continue. If mayBeGone is set, a missing group is
// not an error.
func (c *Client) sessionsOf(ctx context.Context, group string, mayBeGone bool, yield func(*SessionStatus, error) bool) (goOn bool) {
	request := protocol.ListSessionsRequest{Group: group, Max: protocol.MaxListSessions}
	for {
		var a protocol.ListSessionsAnswer
		if err := c.admin(ctx, protocol.OpListSessions, request.Validate(), &request, &a); err != nil {
			if e, ok := err.(*StatusError); ok && mayBeGone && e.Status == StatusGroupNotFound {
				return true
			}
			yield(nil, err)
			return false
		}
		stalled := make(map[uint64]time.Duration, len(a.Stalled))
		for _, x := range a.Stalled {
			stalled[x.Session] = time.Duration(x.ForMs) * time.Millisecond
		}
		for i := range a.Rows {
			x := &a.Rows[i]
			s := &SessionStatus{
				ID: x.Session, Group: group, ConsumerID: x.ConsumerID, ClientInfo: x.ClientInfo, Leases: int(x.Leases), Acked: x.Acked,
				Age: time.Duration(x.AgeMs) * time.Millisecond, Silent: time.Duration(x.SilentMs) * time.Millisecond,
				Oldest: time.Duration(x.OldestMs) * time.Millisecond, Stalled: stalled[x.Session],
			}
			if i < len(a.HandOvers) {
				s.AfterCrash, s.AfterFreeze = milliseconds(a.HandOvers[i].AfterCrashMs), milliseconds(a.HandOvers[i].AfterFreezeMs)
			}
			if !yield(s, nil) {
				return false
			}
		}
		if request.From = a.Next; a.Next == 0 {
			return true
		}
	}
}
