package admin

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"math"
	"math/rand/v2"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/internal/answers"
	"github.com/leasemq/leasemq/protocol"
)

// DelayedInfo describes a delayed message in the result of ListDelayed.
type DelayedInfo struct {
	ID       client.DelayedID
	Queue    int
	Due      time.Time
	Calendar bool // whether the due time follows the broker's wall clock, as with DeliverAt
	BornAt   time.Time
	Bytes    int // size of its record in the log
	Key      string
	Tag      string // for a task, its name
	// UniqueKey is Message.UniqueKey.
	UniqueKey string
	// Mark is a value for DelayedQuery.After. Only the message that reaches DelayedQuery.Max has one, if more may follow.
	Mark string
}

// DelayedQuery selects the delayed messages of a topic that match all nonzero fields. The zero value selects all.
type DelayedQuery struct {
	From          time.Time // the earliest due time
	Tag, OrderKey string
	// After is the DelayedInfo.Mark at which an earlier list has ended. It replaces From.
	After string
	Max   int // maximum number of messages; 0 means all
	// PageSize is the number of messages per request. Default and maximum: 1,024.
	PageSize int

	// AnswerWithin limits the wait for each answer of the broker, as in client.DeadQuery.
	AnswerWithin time.Duration
}

// ListDelayed lists a topic's delayed messages, earliest first. It fetches them page by page, and stops at the first error.
//
// It returns each job once that stays delayed during the iteration, even if the job is rescheduled or replaced
// meanwhile, and omits jobs that are sent later. A job that moves to an earlier time can come out of order. After a
// restart of the broker, or a pause of 5 minutes, a job that has moved may be repeated or missed.
//
// Errors: ErrTopicNotFound; the status UNREADABLE while the broker repairs its index.
func ListDelayed(ctx context.Context, c *client.Client, topic string, q DelayedQuery) iter.Seq2[*DelayedInfo, error] {
	return func(yield func(*DelayedInfo, error) bool) {
		request, err := q.request(topic)
		if err != nil {
			yield(nil, err)
			return
		}
		for left := cmp.Or(q.Max, math.MaxInt); left > 0; {
			request.Page.Max = uint16(min(left, q.pageSize()))
			answer, err := askDelayed(ctx, c, request, q.AnswerWithin)
			if err != nil {
				yield(nil, err)
				return
			}
			for i := range answer.Rows {
				info := delayedInfoAt(answer, i)
				request.Page.FromMs, request.Page.Behind = answer.Rows[i].DueMs, answer.Next
				if left--; left == 0 && answer.Next != 0 {
					info.Mark = fmt.Sprintf("%d-%d", request.Page.FromMs, request.Page.Behind)
				}
				if !yield(info, nil) {
					return
				}
			}
			if answer.Next == 0 || len(answer.Rows) == 0 {
				return
			}
		}
	}
}

func (q *DelayedQuery) pageSize() int {
	return min(cmp.Or(q.PageSize, math.MaxInt), protocol.MaxListDelayed)
}

// request returns the request for the first page, without its size.
func (q *DelayedQuery) request(topic string) (*protocol.FindDelayedRequest, error) {
	r := &protocol.FindDelayedRequest{Page: protocol.ListDelayedRequest{Topic: topic}, Tag: q.Tag, OrderKey: q.OrderKey}
	switch {
	case q.Max < 0, q.PageSize < 0:
		return nil, invalid(protocol.OpFindDelayed, "invalid maximum of %d messages, or of %d per page", q.Max, q.PageSize)
	case q.Max == 0, q.Max > q.pageSize(): // the broker need not remember a single page
		r.ListID = rand.Uint64() | 1
	}
	if q.After == "" {
		r.Page.FromMs = uint64(max(q.From.UnixMilli(), 0))
	} else if _, err := fmt.Sscanf(q.After, "%d-%d", &r.Page.FromMs, &r.Page.Behind); err != nil {
		return nil, invalid(protocol.OpFindDelayed, "%q is not the mark of a delayed message", q.After)
	}
	return r, nil
}

func askDelayed(
	ctx context.Context, c *client.Client, request *protocol.FindDelayedRequest, within time.Duration,
) (*protocol.ListDelayedAnswer, error) {
	ctx, cancel := answers.Within(ctx, within)
	defer cancel()
	answer := new(protocol.ListDelayedAnswer)
	return answer, call(ctx, c, protocol.OpFindDelayed, request.Validate(), request, answer)
}

func delayedInfoAt(page *protocol.ListDelayedAnswer, i int) *DelayedInfo {
	r := &page.Rows[i]
	return &DelayedInfo{
		ID: client.DelayedID{Handle: r.Handle, ID: r.MessageID}, Queue: int(r.Queue), Due: time.UnixMilli(int64(r.DueMs)),
		Calendar: r.Calendar, BornAt: time.UnixMilli(int64(r.BornMs)), Bytes: int(r.Bytes), Key: r.Key,
		Tag: answers.EntryAt(page.Tags, i), UniqueKey: answers.EntryAt(page.UniqueKeys, i),
	}
}

// CountDelayed returns the number of a topic's delayed messages. Its errors are those of ListDelayed.
func CountDelayed(ctx context.Context, c *client.Client, topic string) (uint64, error) {
	request := protocol.FindDelayedRequest{Page: protocol.ListDelayedRequest{Topic: topic, Max: 1}}
	answer, err := askDelayed(ctx, c, &request, 0)
	return answer.Pending, err
}
