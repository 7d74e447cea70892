package client

import (
	"context"
	"errors"
	"iter"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// ErrNotDead means that the group has no such dead letter, for example because it was retried or dropped.
var ErrNotDead = errors.New("leasemq: no dead letter")

// ErrorKind identifies errors that differ only in numbers, ids and quoted text. It consists of 16 hexadecimal digits.
// For an attempt without an error text, it is the AttemptEnd.
type ErrorKind string

// DeadLetter is a message that a group no longer delivers, because it was rejected, reached a limit on attempts, or
// missed its start deadline.
type DeadLetter struct {
	ID     MessageID
	Topic  string
	Queue  int
	Offset uint64
	Token  uint64 // fencing token of its last delivery
	Key    string
	Tag    string    // for a task, its name; empty if the broker is too old to list tags
	BornAt time.Time // when it was sent
	DiedAt time.Time // when it became a dead letter; zero if unknown
	Bytes  int       // size of its record in the log

	Attempts      int
	Failures      int
	Expiries      int
	SessionLosses int

	// End is how the last attempt ended.
	End        AttemptEnd
	Kind       ErrorKind
	Error      string // at most 255 bytes; may be empty
	ConsumerID string

	Message *StoredMessage // nil unless DeadQuery.Messages is set; its Err is set if the stored message is damaged
}

// DeadQuery selects the dead letters of a group that match all nonzero fields. The zero value selects all.
type DeadQuery struct {
	Topic      string
	Error      string // a substring of the error text, ignoring case
	Kind       ErrorKind
	DiedAfter  time.Time // by the broker's clock, like DeadLetter.DiedAt
	DiedBefore time.Time
	Key        string
	ID         MessageID
	// Tag is a message's tag, such as the name of a task. It matches nothing in a topic that the user may not look at. If
	// the broker is too old to list tags, the call fails with ErrUnsupported.
	Tag string
	// Untagged selects the messages that have no tag.
	Untagged bool
	// Words is a list of words, separated by spaces. Each must be a substring of the error text or of the tag, ignoring case.
	Words string

	// Messages also returns the message of each dead letter, which requires the right to look at its topic. Without
	// that right, a query for one Topic fails with ErrNotAllowed, and a query for all topics skips that topic.
	Messages bool

	// AnswerWithin limits the wait for each answer of the broker, including reconnects. If it passes, the call fails
	// with context.DeadlineExceeded. With zero, only the context limits the wait.
	AnswerWithin time.Duration
}

// DeadLetters lists a group's dead letters, sorted by topic, queue and offset. It fetches them page by page, so a long
// list needs little memory and does not delay other clients. The iteration stops at the first error.
//
//	for letter, err := range c.DeadLetters(ctx, "billing", client.DeadQuery{Error: "connection refused"}) {
//
// Errors: ErrGroupNotFound; ErrTopicNotFound; ErrUnsupported if the broker is too old for this call.
func (c *Client) DeadLetters(ctx context.Context, group string, q DeadQuery) iter.Seq2[*DeadLetter, error] {
	return func(yield func(*DeadLetter, error) bool) {
		for x, err := range c.jobPages(protocol.OpListDead, group, q).all(ctx) {
			if err != nil {
				yield(nil, err)
				return
			}
			if !yield(&x.DeadLetter, nil) {
				return
			}
		}
	}
}

// CountDead returns the number of a group's dead letters in one topic, or in all topics if topic is empty.
func (c *Client) CountDead(ctx context.Context, group, topic string) (uint64, error) {
	p := c.jobPages(protocol.OpListDead, group, DeadQuery{Topic: topic})
	p.request.Page.Max = 1
	_, err := p.ask(ctx)
	return p.dead, err
}

// ShowDead returns a dead letter with its message and its attempts.
//
// Errors: ErrNotDead if no dead letter has this id; ErrNotAllowed if the user may not look at the group or the topic.
func (c *Client) ShowDead(ctx context.Context, group string, id MessageID) (*DeadLetter, *AttemptHistory, error) {
	// A list with messages skips hidden topics. Once the topic is known and named, the broker reports the missing
	// right.
	q := DeadQuery{ID: id, Messages: true}
	if c.link.login.knowsUser() {
		for letter, err := range c.DeadLetters(ctx, group, DeadQuery{ID: id}) {
			if err != nil {
				return nil, nil, err
			}
			q.Topic = letter.Topic
		}
	}
	for letter, err := range c.DeadLetters(ctx, group, q) {
		if err != nil {
			return nil, nil, err
		}
		history, err := c.ShowAttempts(ctx, group, letter.Topic, letter.Queue, letter.Offset)
		if err != nil {
			return nil, nil, err
		}
		return letter, history, nil
	}
	return nil, nil, &StatusError{Op: protocol.OpListDead, Status: protocol.NotDead}
}
