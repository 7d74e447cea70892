package client

import (
	"context"
	"iter"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// ActionFilter says which actions are meant. The zero value takes all.
type ActionFilter struct {
	Group  string
	Topic  string
	Within time.Duration // only what was done within this time before now; 0: all
	Max    int           // actions at most; 0: all
	// Damaged is told of entries that the broker could not read and has passed over, as after a crash. nil: nobody is.
	Damaged func(entries int)

	// AnswerWithin is how long one answer of the broker may take, as in DeadQuery.
	AnswerWithin time.Duration
}

// Action is what somebody did to topics, groups, sessions, leases or messages of others. Requests that are alike, and
// came soon after each other on one connection, are one action.
type Action struct {
	Time       time.Time     // when it was answered, the last of several requests; by the broker's clock
	For        time.Duration // between the first and the last request; 0: there was one
	Requests   int
	Name       string          // the leasemq command that does it: "lease release", "group update"
	Status     protocol.Status // OK: it was done
	Error      string          // why it was refused
	Topic      string
	Group      string
	SessionID  uint64 // 0: none
	ConsumerID string // of the session, or of the message's holder
	Messages   uint64 // that were changed, or lost their holder
	Names      string // of messages: their ids, or queue/offset, with spaces in between; of many the first ones
	Details    string // what else was asked for, as options of the command
	ClientInfo string // who did it: Options.ClientInfo
	Address    string // of the connection
	User       string // who was logged in; empty: nobody, as the broker had no users
}

// Actions lists who did what, the newest first. The list ends with the first error.
//
// Errors: ErrUnsupported from a broker that is older than this call.
func (c *Client) Actions(ctx context.Context, f ActionFilter) iter.Seq2[*Action, error] {
	return func(yield func(*Action, error) bool) {
		request := protocol.ListActionsRequest{Group: f.Group, Topic: f.Topic, Max: protocol.MaxListActions}
		if f.Within > 0 {
			request.WithinMs = uint64(max(f.Within.Milliseconds(), 1))
		}
		// Pages are as long as they may be, also where few actions are wanted: what a busy program did is written up
		// to a minute late, and only within a page the newest is the first.
		for left := f.Max; ; {
			a, err := c.askActions(ctx, &request, f.AnswerWithin)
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

func (c *Client) askActions(ctx context.Context, request *protocol.ListActionsRequest, within time.Duration) (*protocol.ListActionsAnswer, error) {
	ctx, cancel := answerWithin(ctx, within)
	defer cancel()
	answer := new(protocol.ListActionsAnswer)
	return answer, c.admin(ctx, protocol.OpListActions, request.Validate(), request, answer)
}

func actionOf(x *protocol.LoggedAction) *Action {
	return &Action{
		Time: time.UnixMilli(int64(x.AtMs)), For: time.Duration(x.ForMs) * time.Millisecond, Requests: int(x.Requests),
		Name: x.Action, Status: x.Status, Error: x.Error, Topic: x.Topic, Group: x.Group, SessionID: x.Session, ConsumerID: x.ConsumerID,
		Messages: x.Messages, Names: x.Names, Details: x.Details, ClientInfo: x.ClientInfo, Address: x.Address, User: x.User,
	}
}
