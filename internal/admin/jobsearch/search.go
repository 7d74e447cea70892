package jobsearch

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/protocol"
)

// Query describes a search.
type Query struct {
	Topic string // empty for all topics
	// Keys lists the texts to find. A message matches if its key, order key or unique key equals one of them. The name of
	// a task at the start of a unique key may be left out.
	Keys []string
	// Text has terms, and a message also matches if all of them do. A term is task:NAME, key:KEY, FIELD:VALUE of a JSON
	// body, or a word that is a key, a task or part of the body. Quotes keep the spaces in a value.
	Text string
	Max  int // the search stops when it has more matches than this
	// Expired is called between requests to the broker. The search stops when it returns true. It may be nil.
	Expired func() bool
	// Report, unless it is nil, is called between requests and at the end, with the matches in the order of their
	// discovery. Its error ends the search.
	Report func(*Result) error
	// AnswerWithin limits the wait for each answer of the broker. With 0, only the context does.
	AnswerWithin time.Duration
}

// Match is a message that a search has found.
type Match struct {
	// ID has a handle only if the message is delayed.
	ID     client.DelayedID
	BornAt time.Time
}

// Result holds the matches of a search, and says what the search has left out.
type Result struct {
	Matches []Match // newest first; at most Query.Max
	Read    uint64  // messages in queues, and delayed messages, that were read
	Stored  uint64  // how many of those there are

	More       bool   // there are more than Query.Max matches
	Expired    bool   // the search ran out of time, or its context was cancelled
	Unreadable uint64 // damaged messages
	Forbidden  int    // topics and groups that the user may not look at
}

// Gaps returns sentences that say what a search that has lasted for took has left out. A complete search has none.
func (r *Result) Gaps(took time.Duration) []string {
	gaps := []string{}
	gap := func(exists bool, format string, args ...any) {
		if exists {
			gaps = append(gaps, fmt.Sprintf(format, args...))
		}
	}
	gap(r.More, "It stopped after %d matches.", len(r.Matches))
	gap(r.Expired && r.Read < r.Stored, "It stopped after %v, and read %d of %d messages, the newest first.",
		took, r.Read, r.Stored)
	gap(r.Expired && r.Read >= r.Stored, "It stopped after %v, before it had read the oldest open and dead jobs.", took)
	gap(r.Unreadable > 0, "Damaged messages that it could not read: %d.", r.Unreadable)
	gap(r.Forbidden > 0, "Topics or groups that you may not look at: %d.", r.Forbidden)
	return gaps
}

// errStopped ends a search that has expired or has enough matches.
var errStopped = errors.New("the search has stopped")

// search is one call of Search.
type search struct {
	Query
	Result
	client    *client.Client
	terms     []term
	candidate candidate
	taskNames map[string][]string // by topic
	silence   *time.Timer         // ends the search after AnswerWithin; nil without that limit
}

// queue is the part of a queue that a search has not read yet.
type queue struct {
	topic      string
	number     int
	begin, end uint64
}

// Search finds messages in queues, delayed messages, and the jobs that retention has kept beyond the beginning of their
// queue. It reads the newest messages of all queues first, so that a search that expires has covered the recent ones.
//
// If ctx is cancelled, Search returns what it has found so far.
//
// Errors: client.ErrTopicNotFound if Query.Topic does not exist, context.DeadlineExceeded after Query.AnswerWithin, and
// those of the client's calls.
func Search(ctx context.Context, c *client.Client, q Query) (*Result, error) {
	s := &search{Query: q, client: c, terms: parseTerms(q.Text)}
	requests, cancel := context.WithCancel(ctx)
	defer cancel()
	if q.AnswerWithin > 0 {
		s.silence = time.AfterFunc(q.AnswerWithin, cancel)
		defer s.silence.Stop()
	}
	switch err := s.run(requests); {
	case err != nil && requests.Err() != nil && ctx.Err() == nil:
		return nil, fmt.Errorf("the broker did not answer within %v: %w", q.AnswerWithin, context.DeadlineExceeded)
	case err != nil && errors.Is(ctx.Err(), context.Canceled):
		s.Result.Expired = true
	case err != nil && !errors.Is(err, errStopped):
		return nil, err
	case q.Report != nil:
		if err := q.Report(&s.Result); err != nil {
			return nil, err
		}
	}
	slices.SortStableFunc(s.Matches, func(a, b Match) int { return b.BornAt.Compare(a.BornAt) })
	return &s.Result, nil
}

func (s *search) run(ctx context.Context) error {
	topics, err := s.client.ListTopics(ctx)
	if err != nil {
		return err
	}
	topics = slices.DeleteFunc(topics, func(t client.TopicInfo) bool { return s.Topic != "" && t.Name != s.Topic })
	if s.Topic != "" && len(topics) == 0 {
		return client.ErrTopicNotFound
	}
	backlog, err := s.client.Backlog(ctx, client.BacklogFilter{Topic: s.Topic})
	if err != nil {
		return err
	}
	delayed := map[string]uint64{}
	for i := range backlog {
		delayed[backlog[i].Topic] = backlog[i].Delayed // the same in every row of the topic
	}
	for _, t := range topics {
		s.Stored += t.Messages + delayed[t.Name]
	}

	s.restartTimer()
	s.readTaskNames(ctx)

	var queues []queue
	trimmed := map[string]bool{} // the readable topics; true if retention has deleted some of their messages
	for _, t := range topics {
		own, err := s.openTopic(ctx, &t)
		if err == nil {
			queues = append(queues, own...)
			trimmed[t.Name] = slices.ContainsFunc(own, func(q queue) bool { return q.begin > 0 })
		} else if err = s.skipOrFail(err); err != nil {
			return err
		}
	}
	if err := s.readQueues(ctx, slices.Clone(queues)); err != nil {
		return err
	}
	for _, t := range topics {
		if _, readable := trimmed[t.Name]; readable && delayed[t.Name] > 0 {
			if err := s.skipOrFail(s.readDelayed(ctx, t.Name)); err != nil {
				return err
			}
		}
	}
	// A delayed message that has become due meanwhile is in neither of the places that were read.
	if err := s.readArrivals(ctx, slices.DeleteFunc(queues, func(q queue) bool { return delayed[q.topic] == 0 })); err != nil {
		return err
	}
	for i := range backlog {
		if b := &backlog[i]; trimmed[b.Topic] && b.Group != "" && !b.Assigned {
			if err := s.skipOrFail(s.readKept(ctx, b)); err != nil {
				return err
			}
		}
	}
	return nil
}

// skipOrFail returns nil if err concerns only one topic or group, so that the search can go on with the others.
func (s *search) skipOrFail(err error) error {
	switch {
	case errors.Is(err, client.ErrNotAllowed):
		s.Forbidden++
	case errors.Is(err, client.ErrTopicNotFound), errors.Is(err, client.ErrGroupNotFound): // deleted meanwhile
	default:
		return err
	}
	return nil
}

// restartTimer gives the broker AnswerWithin for the next request.
func (s *search) restartTimer() {
	if s.silence != nil {
		s.silence.Reset(s.AnswerWithin)
	}
}

func (s *search) stopTimer() {
	if s.silence != nil {
		s.silence.Stop()
	}
}

// checkStop returns errStopped if the search must not go on.
func (s *search) checkStop() error {
	s.stopTimer() // Report can wait for the reader of the output
	defer s.restartTimer()
	if s.Report != nil {
		if err := s.Report(&s.Result); err != nil {
			return err
		}
	}
	if s.Result.Expired = !s.More && s.Query.Expired != nil && s.Query.Expired(); s.More || s.Result.Expired {
		return errStopped
	}
	return nil
}

func (s *search) add(id client.DelayedID, bornAt time.Time) {
	switch {
	case slices.ContainsFunc(s.Matches, func(m Match) bool { return m.ID.ID == id.ID }):
	case len(s.Matches) == s.Max:
		s.More = true
	default:
		s.Matches = append(s.Matches, Match{id, bornAt})
	}
}

func (s *search) matches(m *client.StoredMessage) bool {
	if m.Err() != nil {
		return false
	}
	if slices.ContainsFunc(s.Keys, func(key string) bool { return hasKey(m, key) }) {
		return true
	}
	s.candidate.StoredMessage, s.candidate.hasBody = m, false
	for i := range s.terms {
		if !s.terms[i].matches(&s.candidate) {
			return false
		}
	}
	return len(s.terms) > 0
}

// maxTaskNames limits the tasks for which a search looks up unique keys. It finds those of other tasks by reading.
const maxTaskNames = 200

// readTaskNames learns with which names unique keys can start. That only speeds the search up, so errors are ignored.
func (s *search) readTaskNames(ctx context.Context) {
	s.taskNames = map[string][]string{}
	if list, err := s.client.Tasks(ctx, client.TaskQuery{Topic: s.Topic}); err == nil {
		for _, x := range list.Tasks[:min(len(list.Tasks), maxTaskNames)] {
			s.taskNames[x.Topic] = append(s.taskNames[x.Topic], x.Name)
		}
	}
}

// uniqueKeysIn returns the unique keys that a match can have in a topic.
func (s *search) uniqueKeysIn(topic string) (keys []string) {
	for _, key := range s.Keys {
		keys = append(keys, key)
		for _, task := range s.taskNames[topic] {
			keys = append(keys, task+":"+key)
		}
	}
	return slices.DeleteFunc(keys, func(key string) bool { return len(key) > protocol.MaxFieldBytes })
}

// openTopic looks up the unique keys that a topic remembers, which is fast, and returns the topic's queues.
func (s *search) openTopic(ctx context.Context, t *client.TopicInfo) (queues []queue, err error) {
	for _, key := range s.uniqueKeysIn(t.Name) {
		s.restartTimer()
		m, err := s.client.FindJob(ctx, client.JobRef{Topic: t.Name, UniqueKey: key})
		if err == nil {
			s.add(client.DelayedID{ID: m.ID, Handle: m.Delayed.Handle}, m.BornAt)
		} else if e, ok := errors.AsType[*client.StatusError](err); !errors.Is(err, client.ErrMessageNotFound) &&
			(!ok || e.Status != client.StatusLimitExceeded) {
			return nil, err
		}
	}
	for number := range int(t.Queues) {
		if err := s.checkStop(); err != nil {
			return nil, err
		}
		ends, err := s.client.Peek(ctx, t.Name, number, math.MaxUint64, 1)
		if err != nil {
			return nil, err
		}
		queues = append(queues, queue{t.Name, number, ends.Begin, ends.End})
	}
	return queues, nil
}

// readQueues reads the queues backwards, one page of each in turn.
func (s *search) readQueues(ctx context.Context, queues []queue) error {
	for {
		if queues = slices.DeleteFunc(queues, func(q queue) bool { return q.begin >= q.end }); len(queues) == 0 {
			return nil
		}
		for i := range queues {
			if err := s.checkStop(); err != nil {
				return err
			}
			if err := s.readLastPage(ctx, &queues[i]); err != nil {
				queues[i].end = 0
				if err = s.skipOrFail(err); err != nil {
					return err
				}
			}
		}
	}
}

// readArrivals reads the messages that have joined the queues after their given ends.
func (s *search) readArrivals(ctx context.Context, queues []queue) error {
	for i := range queues {
		if err := s.checkStop(); err != nil {
			return err
		}
		q := &queues[i]
		q.begin = q.end
		if ends, err := s.client.Peek(ctx, q.topic, q.number, math.MaxUint64, 1); err == nil {
			q.end = max(q.end, ends.End)
			s.Stored += q.end - q.begin
		} else if err = s.skipOrFail(err); err != nil {
			return err
		}
	}
	return s.readQueues(ctx, queues)
}

func (s *search) readLastPage(ctx context.Context, q *queue) error {
	peek := func(ctx context.Context, offset uint64, size int) (*client.Peeked, error) {
		s.restartTimer()
		defer s.stopTimer() // comparing a page of large bodies takes time
		return s.client.Peek(ctx, q.topic, q.number, offset, size)
	}
	from := q.end - min(q.end-q.begin, protocol.MaxPeekMessages)
	var found []*client.StoredMessage
	unreadable, err := Scan(ctx, peek, from, q.end, func(m *client.StoredMessage) bool {
		if s.Read++; s.matches(m) {
			found = append(found, m)
		}
		return true
	})
	for _, m := range slices.Backward(found) {
		s.add(client.DelayedID{ID: m.ID}, m.BornAt)
	}
	q.end, s.Unreadable = from, s.Unreadable+unreadable
	return err
}

// readDelayed reads the delayed messages of a topic. Their list has only the key, so each other message is fetched.
func (s *search) readDelayed(ctx context.Context, topic string) error {
	s.restartTimer()
	var page []*admin.DelayedInfo
	for x, err := range admin.ListDelayed(ctx, s.client, topic, admin.DelayedQuery{}) {
		if err != nil {
			return err
		}
		if slices.Contains(s.Keys, x.Key) {
			s.add(x.ID, x.BornAt)
		}
		// A search that is stopped early still has the matches of the keys, which cost no further request.
		if page = append(page, x); len(page) == protocol.MaxListDelayed {
			if err := s.fetchDelayed(ctx, topic, page); err != nil {
				return err
			}
			page = page[:0]
			s.restartTimer()
		}
	}
	return s.fetchDelayed(ctx, topic, page)
}

// fetchDelayed reads the listed messages, and adds those that match.
func (s *search) fetchDelayed(ctx context.Context, topic string, list []*admin.DelayedInfo) error {
	for _, x := range list {
		if err := s.checkStop(); err != nil {
			return err
		}
		m, err := s.client.PeekDelayed(ctx, topic, x.ID)
		if errors.Is(err, client.ErrNotPending) || errors.Is(err, client.ErrAlreadyDelivered) {
			continue
		} else if err != nil {
			return err
		}
		if s.Read++; s.matches(m) {
			s.add(x.ID, x.BornAt)
		}
	}
	return nil
}

// readKept reads the dead letters and open jobs of a subscription. Retention keeps these when it deletes the older part
// of a queue, and Peek does not return them afterwards.
func (s *search) readKept(ctx context.Context, b *client.Backlog) error {
	s.restartTimer()
	check := func(m *client.StoredMessage) error {
		if s.matches(m) {
			s.add(client.DelayedID{ID: m.ID}, m.BornAt)
		}
		return s.checkStop()
	}
	for letter, err := range s.client.DeadLetters(ctx, b.Group, client.DeadQuery{Topic: b.Topic, Messages: true}) {
		if err == nil {
			err = check(letter.Message)
		}
		if err != nil {
			return err
		}
	}
	for m, err := range s.client.OpenMessages(ctx, b.Group, b.Topic) {
		if err == nil {
			err = check(m)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
