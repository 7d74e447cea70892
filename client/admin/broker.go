package admin

import (
	"context"
	"iter"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/internal/answers"
	"github.com/leasemq/leasemq/protocol"
)

// Stat is one metric of the broker. Its Name includes the unit, as in log_bytes.
type Stat = protocol.Stat

// Stats returns the broker's metrics, sorted by name.
func Stats(ctx context.Context, c *client.Client) ([]Stat, error) {
	var answer protocol.StatsAnswer
	if err := call(ctx, c, protocol.OpStats, nil, nil, &answer); err != nil {
		return nil, err
	}
	return answer.Stats, nil
}

// ActionFilter selects actions for Actions. The zero value selects all.
type ActionFilter struct {
	Group  string
	Topic  string
	Within time.Duration // maximum age of an action; 0 means any age
	Max    int           // maximum number of actions; 0 means no limit
	// Damaged, if not nil, is called with the number of entries that the broker could not read and skipped, for example
	// after a crash.
	Damaged func(entries int)

	// AnswerWithin limits the wait for each answer of the broker, as in DeadQuery.
	AnswerWithin time.Duration
}

// Action is an entry of the broker's action log: an administrative change to topics, groups, sessions, leases or
// messages. Similar requests in quick succession on one connection count as one action.
type Action struct {
	Time       time.Time     // when the last request was answered, by the broker's clock
	For        time.Duration // time from the first to the last request; 0 for a single request
	Requests   int
	Name       string        // the equivalent leasemq command, such as "lease release"
	Status     client.Status // OK if the action succeeded
	Error      string        // why it was refused
	Topic      string
	Group      string
	SessionID  uint64 // 0 if no session was involved
	ConsumerID string // the session's consumer, or the message's holder
	Messages   uint64 // number of messages that changed or lost their holder
	Names      string // ids or queue/offset of the first messages, separated by spaces
	Details    string // the other arguments, written as command-line flags
	ClientInfo string // the caller's Options.ClientInfo
	Address    string // the caller's network address
	User       string // the caller's user name; empty if the broker had no users
}

// Actions lists the broker's action log, newest first. The iteration stops at the first error.
func Actions(ctx context.Context, c *client.Client, f ActionFilter) iter.Seq2[*Action, error] {
	return func(yield func(*Action, error) bool) {
		request := protocol.ListActionsRequest{Group: f.Group, Topic: f.Topic, Max: protocol.MaxListActions}
		if f.Within > 0 {
			request.WithinMs = uint64(max(f.Within.Milliseconds(), 1))
		}
		// Request full pages even if few actions are wanted. The broker logs a series of similar requests up to a
		// minute late, and sorts actions only within a page.
		for left := f.Max; ; {
			a, err := askActions(ctx, c, &request, f.AnswerWithin)
			if err != nil {
				yield(nil, err)
				return
			}
			if a.Damaged > 0 && f.Damaged != nil {
				f.Damaged(int(a.Damaged))
			}
			for i := range a.Rows {
				if !yield(actionOf(&a.Rows[i]), nil) {
					return
				}
				if left--; left == 0 {
					return
				}
			}
			if request.From = a.Next; a.Next == 0 {
				return
			}
		}
	}
}

func askActions(ctx context.Context, c *client.Client, request *protocol.ListActionsRequest, within time.Duration) (*protocol.ListActionsAnswer, error) {
	ctx, cancel := answers.Within(ctx, within)
	defer cancel()
	answer := new(protocol.ListActionsAnswer)
	return answer, call(ctx, c, protocol.OpListActions, request.Validate(), request, answer)
}

func actionOf(x *protocol.LoggedAction) *Action {
	return &Action{
		Time: time.UnixMilli(int64(x.AtMs)), For: time.Duration(x.ForMs) * time.Millisecond, Requests: int(x.Requests),
		Name: x.Action, Status: client.Status(x.Status), Error: x.Error, Topic: x.Topic, Group: x.Group, SessionID: x.Session, ConsumerID: x.ConsumerID,
		Messages: x.Messages, Names: x.Names, Details: x.Details, ClientInfo: x.ClientInfo, Address: x.Address, User: x.User,
	}
}
