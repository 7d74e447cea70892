package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
	"golang.org/x/time/rate"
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
	Tag    string    // for a task, its name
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

// DeadQuery selects the dead letters of a group that match all nonzero fields. The zero value selects all, but
// DropDead then needs DeadOptions.Everything.
type DeadQuery struct {
	Topic      string
	Error      string // a substring of the error text, ignoring case
	Kind       ErrorKind
	DiedAfter  time.Time // by the broker's clock, like DeadLetter.DiedAt
	DiedBefore time.Time
	Key        string
	ID         MessageID
	// Tag is a message's tag, such as the name of a task. It matches nothing in a topic that the user may not look at.
	Tag string
	// Untagged selects the messages that have no tag.
	Untagged bool
	// Words is a list of words, separated by spaces. Each must be a substring of the error text or of the tag, ignoring case.
	Words string
	// Filter decides about the dead letters that match the other fields. It implies Messages.
	Filter JobFilter

	// Messages also returns the message of each dead letter, which requires the right to look at its topic. Without
	// that right, a query for one Topic fails with ErrNotAllowed, and a query for all topics skips that topic.
	Messages bool

	// AnswerWithin limits the wait for each answer of the broker, including reconnects. If it passes, the call fails
	// with context.DeadlineExceeded. With zero, only the context limits the wait.
	AnswerWithin time.Duration
}

// selectsAll reports whether q has no condition.
func (q DeadQuery) selectsAll() bool {
	q.Words, q.Messages, q.AnswerWithin = strings.TrimSpace(q.Words), false, 0
	q.DiedAfter, q.DiedBefore = q.DiedAfter.UTC(), q.DiedBefore.UTC()
	return q.Filter == nil && q == DeadQuery{}
}

// JobFilter selects jobs by their content. Implement it with a pointer type if you compare queries.
type JobFilter interface {
	// Selects reports whether a job with this message and last error matches. It is not called for a damaged message, and
	// may be called more than once for a job.
	Selects(m *StoredMessage, lastError string) bool
}

// DeadLetters lists a group's dead letters, sorted by topic, queue and offset. It fetches them page by page, so a long
// list needs little memory and does not delay other clients. The iteration stops at the first error.
//
//	for letter, err := range c.DeadLetters(ctx, "billing", client.DeadQuery{Error: "connection refused"}) {
//
// Errors: ErrGroupNotFound; ErrTopicNotFound.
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

// DeadOptions configure RetryDead and DropDead. As BulkOptions, they apply to retrying and open jobs in the same way.
type DeadOptions struct {
	// DryRun only counts the matching dead letters.
	DryRun bool
	// Everything lets DropDead and CancelRetrying take a query without a condition, which matches all jobs of the group.
	Everything bool
	// Rate is the maximum number of dead letters to retry or drop per second. Zero means no limit.
	Rate int
	// To is an existing topic. If it is set, RetryDead sends the contents of each dead letter to that topic as a new
	// message without StartWithin, and then drops the dead letter. The new message has a unique key, so repeating an
	// interrupted call sends no duplicates within TopicOptions.UniqueKeyFor, if the topic has UniqueUntilWindow.
	//
	// The user needs the right to look at the topics of all matching dead letters. Otherwise the error is
	// ErrNotAllowed, and nothing is changed.
	To string
	// Found is called once before anything is changed, if any dead letters match. Returning an error aborts the call.
	// The call then takes only jobs that it has counted, so Found may ask a person. It keeps 16 bytes for each of them.
	Found func(DeadResult) error
	// Selection ties a call to an earlier dry run, for a program that cannot wait for a person in Found. A dry run stores
	// the jobs that it counts in it. Any other call takes only the matching jobs that are in it.
	Selection *Selection
	// Progress is called after each request that has changed something.
	Progress func(DeadResult)
}

// DeadResult reports what RetryDead or DropDead has done. As BulkResult, it counts retrying or open jobs instead.
type DeadResult struct {
	Matched uint64 // dead letters that matched when the call began
	Done    uint64 // dead letters that were retried or dropped
	// Gone counts matches that were no longer dead when their turn came. Another caller had retried or dropped them,
	// their topic was deleted, or this call had handled them in a request whose answer was lost.
	Gone   uint64
	Failed uint64 // dead letters that could not be sent to DeadOptions.To, and stay dead
}

// RetryDead makes the dead letters that match q ready again, for this group only. They return to their old positions,
// with their counters at zero.
//
// RetryDead first counts the matches, and then processes them page by page. It ignores messages that become dead
// meanwhile, so it cannot loop on a message that keeps failing. If it stops early, for example because ctx ended, the
// result reports what was done, and the same call processes the rest.
//
// If q names an ID that matches no dead letter, the error is ErrNotDead, except in a dry run.
func (c *Client) RetryDead(ctx context.Context, group string, q DeadQuery, o DeadOptions) (DeadResult, error) {
	return c.handleDead(ctx, protocol.OpRetryDead, group, q, o)
}

// DropDead deletes the dead letters that match q, so that the group does not get them again. Otherwise it works like
// RetryDead. A query without a condition is ErrInvalid, except with o.Everything or in a dry run.
func (c *Client) DropDead(ctx context.Context, group string, q DeadQuery, o DeadOptions) (DeadResult, error) {
	if o.To != "" {
		return DeadResult{}, invalid(protocol.OpDropDead, "DropDead does not take a target topic")
	}
	if err := o.checkScope(protocol.OpDropDead, group, q); err != nil {
		return DeadResult{}, err
	}
	return c.handleDead(ctx, protocol.OpDropDead, group, q, o)
}

// checkScope keeps a query that is empty by mistake, for example from a blank form, from deleting all jobs.
func (o *DeadOptions) checkScope(op protocol.Opcode, group string, q DeadQuery) error {
	if o.Everything || o.DryRun || !q.selectsAll() {
		return nil
	}
	return invalid(op, "the query is empty, so it would delete all such jobs of the group %s; add a condition, or set the option Everything", group)
}

// bulkRun is one call that retries, drops or cancels the jobs that match a query.
type bulkRun struct {
	c             *Client
	op            protocol.Opcode
	change        protocol.OpenChange // if op is CHANGE_OPEN
	pages         *jobPages
	opts          DeadOptions
	maxPerRequest int           // the most jobs per request
	limit         *rate.Limiter // nil if there is no rate limit
	producer      *Producer     // sends to DeadOptions.To
	result        DeadResult
	failure       error // the error of the first dead letter that could not be sent
}

const (
	// requestsPerSecond is into how many requests the jobs of one second are split, if there is a rate limit.
	requestsPerSecond = 10
	// maxBodyBytes limits the total size of the bodies that one request decompresses.
	maxBodyBytes = 4 << 20
	// outcomeGrace is how long a request may continue after the call's context has ended, to learn its outcome.
	outcomeGrace = time.Second
	// clockChange is how much a reported time may differ between two answers, if the broker's wall clock is corrected.
	clockChange = time.Second
)

func (c *Client) handleDead(ctx context.Context, op protocol.Opcode, group string, q DeadQuery, o DeadOptions) (DeadResult, error) {
	r := &bulkRun{c: c, op: op, opts: o}
	if o.To != "" {
		if err := checkTopic(o.To); err != nil {
			return r.result, err
		}
		// Small bodies stay uncompressed, because their sender may have chosen that for its consumers.
		r.op, r.producer = protocol.OpDropDead, c.Producer(ProducerOptions{Compression: CompressZstd})
	}
	return r.do(ctx, *c.jobPages(protocol.OpListDead, group, q))
}

// do goes through the pages twice: first to count the jobs, and then to change them.
func (r *bulkRun) do(ctx context.Context, pages jobPages) (DeadResult, error) {
	o, q := &r.opts, &pages.q
	if o.Rate < 0 {
		return r.result, invalid(r.op, "invalid rate of %d jobs per second", o.Rate)
	}
	if r.maxPerRequest = protocol.MaxDeadEntries; o.Rate > 0 {
		r.maxPerRequest = min(max(o.Rate/requestsPerSecond, 1), r.maxPerRequest)
		r.limit = rate.NewLimiter(rate.Limit(o.Rate), r.maxPerRequest)
	}
	q.Messages = false
	var matches *Selection // nil if no later pass needs the ids
	if o.DryRun {
		matches = o.Selection
	} else {
		pages.only = o.Selection
		if o.Found != nil {
			matches = new(Selection)
		}
	}
	counted := pages
	newest, err := r.count(ctx, &counted, matches)
	pages.only = cmp.Or(matches, pages.only)
	if err == nil && !o.DryRun && r.result.Matched == 0 && q.ID != (MessageID{}) {
		err = r.noMatch(pages.request.Page.Group, q.ID)
	}
	if err != nil || o.DryRun || r.result.Matched == 0 {
		return r.result, err
	}
	if o.Found != nil {
		if err := o.Found(r.result); err != nil {
			return r.result, err
		}
	}
	// A job that fails again meanwhile has had its retry, but is still to be cancelled.
	cancels := r.change == protocol.CancelRetrying || r.change == protocol.CancelOpen
	end := newest.Add(clockChange)
	if !cancels && !newest.IsZero() && (q.DiedBefore.IsZero() || end.Before(q.DiedBefore)) {
		q.DiedBefore = end
	}
	q.Messages, pages.request.Before = o.To != "", counted.request.Before
	err = r.run(ctx, &pages)
	return r.result, err
}

// noMatch returns the error for an id that matches no job.
func (r *bulkRun) noMatch(group string, id MessageID) error {
	if r.op == protocol.OpChangeOpen {
		return fmt.Errorf("%w of group %s with the id %s matches", ErrNotRetrying, group, id)
	}
	message := fmt.Sprintf("no dead letter of group %s with the id %s matches", group, id)
	return &StatusError{Op: Op(r.op), Status: StatusNotDead, Message: message}
}

// count counts the matching jobs in r.result, and returns the latest DiedAt among them. They replace the contents of
// matches, unless that is nil.
func (r *bulkRun) count(ctx context.Context, pages *jobPages, matches *Selection) (newest time.Time, err error) {
	if matches != nil {
		matches.ids = nil
		defer matches.sort()
	}
	readable := "" // the last topic that was checked; letters are listed by topic
	for !pages.over {
		page, err := pages.next(ctx)
		if err != nil {
			return newest, err
		}
		r.result.Matched += uint64(len(page))
		for i := range page {
			if matches != nil {
				matches.ids = append(matches.ids, page[i].ID)
			}
			if page[i].DiedAt.After(newest) {
				newest = page[i].DiedAt
			}
			if topic := page[i].Topic; r.opts.To != "" && topic != readable {
				if err := r.checkReadable(ctx, pages, topic); err != nil {
					return newest, err
				}
				readable = topic
			}
		}
	}
	return newest, nil
}

// checkReadable returns ErrNotAllowed if the user may not read the messages of a topic. A list of all topics would
// skip them silently, and they would be counted as gone.
func (r *bulkRun) checkReadable(ctx context.Context, pages *jobPages, topic string) error {
	p := r.c.jobPages(protocol.OpListDead, pages.request.Page.Group,
		DeadQuery{Topic: topic, Messages: true, AnswerWithin: pages.q.AnswerWithin})
	p.request.Page.Max = 1
	if _, err := p.ask(ctx); !errors.Is(err, ErrTopicNotFound) { // the dead letters of a deleted topic really are gone
		return err
	}
	return nil
}

func (r *bulkRun) run(ctx context.Context, pages *jobPages) error {
	r.pages = pages
	for !pages.over {
		page, err := pages.next(ctx)
		if err == nil {
			err = r.handle(ctx, page)
		}
		if err != nil {
			return err
		}
	}
	x := &r.result
	x.Matched = max(x.Matched, x.Done+x.Gone+x.Failed)
	x.Gone = x.Matched - x.Done - x.Failed // including those that were gone before the second pass listed them
	if x.Failed > 0 {
		return fmt.Errorf("leasemq: %d dead letters could not be sent to %s and stay dead; first error: %w",
			x.Failed, r.opts.To, r.failure)
	}
	return nil
}

// handle changes the jobs of one page, in as many requests as the limits require.
func (r *bulkRun) handle(ctx context.Context, page []listedJob) error {
	if r.change == protocol.RetryNow { // jobs that are already ready must not use up the rate of a repeated call
		listed := len(page)
		page = slices.DeleteFunc(page, func(x listedJob) bool { return x.left == 0 })
		r.result.Done += uint64(listed - len(page))
	}
	for len(page) > 0 {
		n := r.part(page)
		if r.limit != nil && !pause(ctx, r.limit.ReserveN(time.Now(), n).Delay()) || ctx.Err() != nil {
			return fmt.Errorf("leasemq: %s: %w", r.op, ctx.Err())
		}
		if err := r.request(ctx, page[:n]); err != nil {
			return err
		}
		if r.opts.Progress != nil {
			r.opts.Progress(r.result)
		}
		page = page[n:]
	}
	return nil
}

// part returns how many jobs at the start of page fit into the next request. They must all belong to one topic.
func (r *bulkRun) part(page []listedJob) int {
	bytes := 0
	for i := range page {
		if m := page[i].Message; m != nil {
			bytes += max(m.expandedBodyBytes(), int(m.storedBodyBytes))
		}
		if i > 0 && (i == r.maxPerRequest || page[i].Topic != page[0].Topic || bytes > maxBodyBytes) {
			return i
		}
	}
	return len(page)
}

// request retries, drops, moves or cancels jobs of one topic.
func (r *bulkRun) request(ctx context.Context, letters []listedJob) error {
	ctx, stop := outlast(ctx, outcomeGrace)
	defer stop()
	ctx, cancel := r.pages.q.within(ctx)
	defer cancel()
	request := protocol.DeadRequest{Group: r.pages.request.Page.Group, Topic: letters[0].Topic}
	var sendErr error
	if r.producer != nil {
		letters, sendErr = r.send(ctx, letters)
	}
	if len(letters) == 0 {
		return sendErr
	}
	for i := range letters {
		x := &letters[i]
		request.Entries = append(request.Entries, protocol.DeadRef{Queue: uint16(x.Queue), Offset: x.Offset, Token: x.Token})
	}
	var answer protocol.DeadAnswer
	body := protocol.Body(&request)
	if r.op == protocol.OpChangeOpen {
		body = &protocol.ChangeOpenRequest{Change: r.change, Sub: r.pages.sub, Messages: request}
	}
	err := r.c.link.roundTrip(ctx, r.op, 0, body, &answer)
	switch {
	case errors.Is(err, ErrTopicNotFound): // deleted since it was listed
		r.result.Gone += uint64(len(letters))
		return sendErr
	case err != nil:
		return err
	case len(answer.Results) != len(letters):
		return fmt.Errorf("leasemq: invalid answer from the broker: %d results for %d entries", len(answer.Results), len(letters))
	}
	for _, status := range answer.Results {
		switch status {
		case protocol.OK:
			r.result.Done++
		case protocol.NotDead, protocol.Stale:
			r.result.Gone++
		default:
			err = &StatusError{Op: Op(r.op), Status: Status(status)}
		}
	}
	return errors.Join(sendErr, err)
}

// send sends the contents of letters to DeadOptions.To, and returns those that were stored. It counts invalid messages
// as failed, and returns any other error, which would affect the remaining letters too.
func (r *bulkRun) send(ctx context.Context, letters []listedJob) (sent []listedJob, err error) {
	var messages []*Message
	var read []listedJob
	for i := range letters {
		x := &letters[i]
		body, err := x.Message.Body()
		if err != nil {
			r.failed(err)
			continue
		}
		read = append(read, *x)
		properties := slices.DeleteFunc(x.Message.Properties(), func(p Property) bool {
			// A retry runs however late it is. The copy is a new job, so its steps get new idempotency keys.
			return p.Name == codec.PropertyStartWithin || p.Name == codec.PropertyStepKey
		})
		messages = append(messages, &Message{
			Tag: x.Message.Tag(), Key: x.Message.Key(), OrderKey: x.Message.OrderKey(), Properties: properties, Body: body,
			UniqueKey: fmt.Sprintf("%s%s %d", codec.RetryKeyPrefix, x.ID, x.Token),
		})
	}
	if len(messages) == 0 {
		return nil, nil
	}
	results, _ := r.producer.SendBatch(ctx, r.opts.To, messages)
	r.resendWithoutPriority(ctx, messages, results)
	for i := range results {
		switch failure := results[i].Err; {
		case failure == nil:
			sent = append(sent, read[i])
		case errors.Is(failure, ErrInvalid), errors.Is(failure, ErrTooLarge):
			r.failed(failure)
		default:
			err = failure
		}
	}
	return sent, err
}

// resendWithoutPriority repeats the sends that were refused because the target topic has no priorities, and updates
// their results.
func (r *bulkRun) resendWithoutPriority(ctx context.Context, messages []*Message, results []SendResult) {
	var refused []*Message
	var indexes []int
	for i, m := range messages {
		if errors.Is(results[i].Err, protocol.SendNoPriorities) {
			m.Properties = slices.DeleteFunc(m.Properties, func(p Property) bool { return p.Name == codec.PropertyPriority })
			refused, indexes = append(refused, m), append(indexes, i)
		}
	}
	if len(refused) > 0 {
		again, _ := r.producer.SendBatch(ctx, r.opts.To, refused)
		for k := range again {
			results[indexes[k]] = again[k]
		}
	}
}

func (r *bulkRun) failed(err error) {
	if r.result.Failed++; r.failure == nil {
		r.failure = err
	}
}

// outlast returns a context that is cancelled the duration by after ctx ends.
func outlast(ctx context.Context, by time.Duration) (context.Context, func()) {
	longer, cancel := context.WithCancel(context.WithoutCancel(ctx))
	unhook := context.AfterFunc(ctx, func() { time.AfterFunc(by, cancel) })
	return longer, func() {
		unhook()
		cancel()
	}
}
