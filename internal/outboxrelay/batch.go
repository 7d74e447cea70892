package outboxrelay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/admin/messagefile"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/internal/text/timetext"
	"github.com/leasemq/leasemq/protocol"
)

const (
	minBatchRows   = 16
	maxReasonBytes = 255
	// maxRoundsWhileBusy limits a batch while other topics may be waiting for a turn. Each round waits for the broker.
	maxRoundsWhileBusy = 32
)

// serve sends the rows of a topic until none is left, the claim is lost or ctx ends.
func (r *Relay) serve(ctx context.Context, topic string) {
	failures := failureLog{log: r.log.With("topic", topic), message: "the rows of a topic must wait"}
	finishing := context.WithoutCancel(ctx) // an abandoned batch would be sent again, perhaps after its keys are forgotten
	b := &batch{topic: topic, limit: maxBatchRows}
	for {
		r.turns <- struct{}{}
		// Rows that were sent during an outage of the database are deleted first, however long that takes.
		more, err := false, r.record(finishing, b)
		maySend := ctx.Err() == nil && r.isActive()
		if err == nil && maySend {
			more, err = r.send(finishing, b)
			err = errors.Join(err, r.record(finishing, b))
		}
		<-r.turns
		if err == nil && !maySend {
			return // nothing was tried, so an earlier failure has not ended
		}
		r.health.noteBatch(topic, b.advanced, err)
		b.advanced = false
		switch failing := failures.note(cmp.Or(err, b.bypass.failure())); {
		case err != nil && ctx.Err() == nil:
			sleep(ctx, r.options.topicPause)
		case more:
		case failing && ctx.Err() == nil: // scans use the database for at most half of the time
			sleep(ctx, min(max(b.bypass.took, pollInterval), r.options.topicPause))
		default:
			return
		}
	}
}

// batch holds the outcomes of a topic's rows until they are recorded in the table.
type batch struct {
	topic    string
	limit    int  // of the rows in the next batch
	advanced bool // sent rows have been deleted
	bypass   bypass

	mu       sync.Mutex // guards the outcomes while several shards get their rows
	sent     []row
	repeated int              // how many of the sent rows the broker already had
	invalid  map[string][]row // by reason
}

// job is a valid row.
type job struct {
	row     row
	message *client.Message
}

func (b *batch) reject(r row, err error) {
	// The reason may quote the row. In ASCII, it fits the column in every encoding.
	var reason []byte
	for _, c := range err.Error() {
		if c >= ' ' && c <= '~' {
			reason = append(reason, byte(c))
		} else {
			quoted := strconv.QuoteRuneToASCII(c)
			reason = append(reason, quoted[1:len(quoted)-1]...)
		}
		if len(reason) >= maxReasonBytes {
			reason = reason[:maxReasonBytes]
			break
		}
	}
	b.invalid[string(reason)] = append(b.invalid[string(reason)], r)
}

// send reads the first rows of a topic and sends them. It reports whether more rows may be waiting.
func (r *Relay) send(ctx context.Context, b *batch) (more bool, err error) {
	// The time starts before the read, so a relay that was frozen sends no row that another has deleted long ago.
	began := time.Now()
	ctx, cancel := context.WithTimeout(ctx, r.options.batchTimeout)
	defer cancel()
	b.repeated = 0
	skipped := 0
	defer func() {
		if b.repeated > 0 {
			r.log.Info("the broker has dropped rows that were sent before", "topic", b.topic, "rows", b.repeated)
		}
	}()
	// The next batch has at most twice the rows that this one finishes. Large rows and slow
	// links thus get smaller batches, and an outage leaves fewer rows in doubt.
	defer func() {
		finished := len(b.sent) + skipped
		for _, rows := range b.invalid {
			finished += len(rows)
		}
		b.limit = min(max(2*finished, minBatchRows), maxBatchRows)
	}()

	p := &b.bypass
	if p.failures != nil && p.began.IsZero() {
		if err := r.beginScan(ctx, p); err != nil {
			return false, fmt.Errorf("cannot read them: %w", err)
		}
	}
	jobs, lastID, more, err := r.read(ctx, b)
	if err != nil {
		return false, err
	}
	if token := sharedToken(jobs); token != "" {
		r.log.Error("rows share a token, so they become one job; give each row a new UUID", "topic", b.topic, "token", token)
	}
	parts := make([][]job, len(r.targets))
	for _, j := range jobs {
		if i := r.targetOf(j.message); p.skips(i) {
			skipped, p.skipped = skipped+1, true
		} else {
			parts[i] = append(parts[i], j)
		}
	}
	isComplete, err := r.sendParts(ctx, b, parts, began)
	switch {
	case err != nil:
		return false, err
	case !isComplete || p.failures != nil && p.began.IsZero():
		return true, nil
	case p.failures != nil:
		p.advance(lastID, more)
	}
	return more, nil
}

// sendParts sends to all targets at the same time. It reports whether each has got its jobs or is bypassed now, and returns an
// error only if all are.
func (r *Relay) sendParts(ctx context.Context, b *batch, parts [][]job, began time.Time) (isComplete bool, err error) {
	failures := make([]error, len(parts))
	var sending sync.WaitGroup
	for i, jobs := range parts {
		switch to := r.targets[i]; {
		case len(jobs) == 0:
		case len(parts) > 1 && !clienthook.Of(to.client).IsUp(): // the others must not wait for it
			failures[i] = client.ErrNotConnected
		default:
			sending.Go(func() { parts[i], failures[i] = r.sendRounds(ctx, to.producer, b, jobs, began) })
		}
	}
	sending.Wait()
	isComplete = true
	for i, failure := range failures {
		if failure != nil {
			err = r.noteFailure(&b.bypass, i, failure)
		} else if len(parts[i]) > 0 {
			isComplete = false
		}
	}
	return isComplete, err
}

// sendRounds sends jobs to one target, and returns those for which the batch has no time left.
func (r *Relay) sendRounds(ctx context.Context, to *client.Producer, b *batch, jobs []job, began time.Time) (rest []job, err error) {
	for i := 0; len(jobs) > 0 && err == nil; i++ {
		// After a freeze, ctx may not have noticed its deadline yet.
		if age := time.Since(began); age > r.options.batchTimeout || i > 0 && age > r.options.batchTimeout/2 {
			break
		}
		if i >= maxRoundsWhileBusy && len(r.turns) == cap(r.turns) {
			break
		}
		jobs, err = b.sendRound(ctx, to, jobs)
	}
	return jobs, err
}

// read returns the valid ones among the next rows of a topic, and notes the others in b. lastID is the id up to which it has
// done so.
func (r *Relay) read(ctx context.Context, b *batch) (jobs []job, lastID int64, more bool, err error) {
	after, until := b.bypass.unread()
	for isRepeat := false; ; isRepeat = true {
		rows, more, err := r.table.firstRows(ctx, b.topic, after, b.limit)
		if err != nil {
			return nil, 0, false, fmt.Errorf("cannot read them: %w", err)
		}
		if i := slices.IndexFunc(rows, func(x row) bool { return x.id > until }); i >= 0 {
			rows, more = rows[:i], false
		}
		if lastID = after; len(rows) > 0 {
			lastID = rows[len(rows)-1].id
		}
		var zero []row
		jobs, zero = b.decodeAll(rows)
		if len(zero) == 0 {
			return jobs, lastID, more, nil
		}
		if isRepeat { // more such rows have arrived, which the next batch handles
			return slices.DeleteFunc(jobs, func(j job) bool { return j.row.id > zero[0].id }), zero[0].id - 1, true, nil
		}
		switch err := r.table.replaceTokens(ctx, zero); {
		case failureOf(err) == missingPrivilege: // the relay may update only the column error
			for _, row := range zero {
				b.reject(row, fmt.Errorf("the token is zero, and the relay cannot replace it: %w", err))
			}
			return jobs, lastID, more, nil
		case err != nil:
			return nil, 0, false, fmt.Errorf("cannot replace tokens that are zero: %w", err)
		}
	}
}

// decodeAll notes the invalid rows in b, and returns the others. zero has those whose unique key would be the zero UUID,
// which an ORM inserts for a field that was not set.
func (b *batch) decodeAll(rows []row) (jobs []job, zero []row) {
	b.invalid = map[string][]row{}
	for _, row := range rows {
		m, err := decode(b.topic, row)
		switch row.message = nil; {
		case err != nil:
			b.reject(row, err)
		case m.UniqueKey == row.token && strings.Trim(row.token, "0-\x00") == "":
			zero = append(zero, row)
		default:
			jobs = append(jobs, job{row, m})
		}
	}
	return jobs, zero
}

// sharedToken returns a token that is the unique key of several jobs, or "".
func sharedToken(jobs []job) string {
	seen := make(map[string]bool, len(jobs))
	for _, j := range jobs {
		if token := j.row.token; token == j.message.UniqueKey {
			if seen[token] {
				return token
			}
			seen[token] = true
		}
	}
	return ""
}

func decode(topic string, r row) (*client.Message, error) {
	if err := protocol.CheckName("topic", topic); err != nil {
		return nil, err
	}
	if r.bytes > maxBatchBytes {
		return nil, fmt.Errorf("the message has %d bytes, limit %d", r.bytes, maxBatchBytes)
	}
	m, err := messagefile.Parse(r.message, messagefile.Options{
		Topic: topic, WithoutFlags: true, Duration: timetext.Duration,
		Moment: func(s string) (time.Time, error) { return timetext.Future(s, time.Now().UTC()) },
	})
	if err != nil {
		return nil, err
	}
	if m.Replace {
		return nil, errors.New("a message in the outbox cannot replace a job, because the relay may send it again")
	}
	if len(m.Body) > codec.MaxBody {
		return nil, fmt.Errorf("the body has %d bytes, limit %d", len(m.Body), codec.MaxBody)
	}
	if m.UniqueKey = cmp.Or(m.UniqueKey, r.token); m.UniqueKey == "" {
		return nil, errors.New("the token is empty; omit that column from the INSERT, or give each row a new UUID")
	}
	if m.UniqueKey == r.token {
		markKeyAsGenerated(m)
	}
	return m, nil
}

// markKeyAsGenerated tells the broker that the unique key only identifies a row. No rule then frees the key early, and it
// does not tie the message to a shard.
func markKeyAsGenerated(m *client.Message) {
	mark := client.Property{Name: codec.PropertyGeneratedKey, Value: m.UniqueKey}
	m.Properties = slices.DeleteFunc(m.Properties, func(p client.Property) bool { return p.Name == mark.Name })
	if plumbing.HasRoomFor(m, mark) {
		m.Properties = append(m.Properties, mark)
	}
}

// firstOfEachKey separates the jobs that follow no other job with their order key from the rest.
func firstOfEachKey(jobs []job) (first, rest []job) {
	seen := map[string]bool{}
	for _, j := range jobs {
		if key := j.message.OrderKey; seen[key] {
			rest = append(rest, j)
		} else {
			first, seen[key] = append(first, j), key != ""
		}
	}
	return first, rest
}

func messagesOf(jobs []job) []*client.Message {
	messages := make([]*client.Message, len(jobs))
	for i := range jobs {
		messages[i] = jobs[i].message
	}
	return messages
}

// sendRound sends as many jobs at once as the order of their keys allows, and returns the rest. It returns an error if a
// job must be sent again.
func (b *batch) sendRound(ctx context.Context, to *client.Producer, jobs []job) (rest []job, failure error) {
	round, rest := firstOfEachKey(jobs)
	var results []client.SendResult
	if len(rest) > len(round)/4 { // otherwise SendBatch is faster, because it can have several requests in flight
		results = clienthook.Of(to).SendInKeyOrder(ctx, b.topic, messagesOf(jobs))
		round, rest = jobs[:len(results)], jobs[len(results):]
	} else {
		results, _ = to.SendBatch(ctx, b.topic, messagesOf(round))
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	for i, result := range results {
		refusal, refused := errors.AsType[*client.StatusError](result.Err)
		switch {
		case result.Err == nil:
			b.sent = append(b.sent, round[i].row)
			if result.Duplicate && round[i].message.UniqueKey == round[i].row.token {
				b.repeated++
			}
		case refused && refusal.RightShard != "": // the row is valid, and the later rows of its key must not overtake it
			failure = cmp.Or(failure, fmt.Errorf("%w; the relay's --shards must match the list of 'leasemq shard set'", result.Err))
		case refused && protocol.Opcode(refusal.Op) == protocol.OpSend && !errors.Is(result.Err, client.ErrOutcomeUnknown) &&
			(refusal.Status == client.StatusInvalid || refusal.Status == client.StatusTooLarge):
			b.reject(round[i].row, refusal)
		default:
			failure = cmp.Or(failure, result.Err)
		}
	}
	return rest, failure
}

// record deletes the rows that were sent, and marks the invalid ones. After an error, it can be called again.
func (r *Relay) record(ctx context.Context, b *batch) error {
	if len(b.sent) > 0 {
		if err := r.table.remove(ctx, b.sent); err != nil {
			return fmt.Errorf("cannot delete the rows that were sent: %w", err)
		}
		r.metrics.sent.Add(float64(len(b.sent)))
		r.sentTo.LoadOrStore(b.topic, false)
		b.sent, b.advanced = nil, true
	}
	for reason, rows := range b.invalid {
		if err := r.table.markInvalid(ctx, rows, reason); err != nil {
			return fmt.Errorf("cannot mark invalid rows: %w", err)
		}
		r.log.Error("rows are invalid, and stay in the outbox", "topic", b.topic, "rows", len(rows), "first_id", rows[0].id,
			"error", reason)
		delete(b.invalid, reason)
	}
	return nil
}
