package drill

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/bench/rig"
)

const (
	workGroup = "workers"
	keepGroup = "keepers"

	// sendsPerS is the rate of one producer. It fills about a segment per second, and the groups can keep up with it on
	// a small machine.
	sendsPerS     = 5000
	mostSend      = 64
	mostSendBytes = 512
	// One in this many batches is compressed and has keys, so its blocks are grouped by queue or span several queues. The
	// others fill the log faster.
	keyedOneOf = 4

	workPop   = 64
	workLease = 2 * time.Second
	popAwait  = 100 * time.Millisecond
	// A worker misbehaves for one in this many messages, batches or acks.
	forgetOneOf = 400 // lets the lease expire
	returnOneOf = 200 // releases the message
	leaveOneOf  = 150 // closes its session while it holds a whole batch
	hasteOneOf  = 4   // waits only ackHaste for the answer to an ack
	ackHaste    = 15 * time.Millisecond

	// A keeper uses long leases. It holds one in keepOneOf messages for keepFor, and at most keepMost at a time.
	keepPop   = 256
	keepLease = 10 * time.Minute
	keepOneOf = 500
	keepMost  = 400
	keepFor   = 8 * time.Second
)

// produce sends batches at a limited rate, and records their outcomes in the ledgers.
func (r *rounds) produce(ctx context.Context, c *client.Client, random *rand.Rand) {
	plain, compressing := c.Producer(client.ProducerOptions{Compression: client.CompressNone}), c.Producer(client.ProducerOptions{})
	var results []client.SendResult
	due := time.Now()
	for r.sending.Err() == nil {
		messages := make([]*client.Message, 1+random.IntN(mostSend))
		first := r.reserve(len(messages))
		for i := range messages {
			size := crashBodyBytes + random.IntN(mostSendBytes-crashBodyBytes)
			messages[i] = &client.Message{Body: appendCrashBody(nil, size, first+uint64(i), r.now())}
		}
		p := plain
		if random.IntN(keyedOneOf) == 0 {
			p = compressing
			AddKeys(messages, random)
		}
		called := r.now()
		// Use ctx instead of r.sending, so that the last batch still gets its answer.
		results, _ = p.SendBatchInto(ctx, roundsTopic, messages, results[:0])
		for i := range results {
			r.recordSend(ctx, first+uint64(i), called, results[i].Err)
		}
		r.operator.mayCancel(first, results)
		due = r.pace(due, len(messages), cmp.Or(r.load.perS, sendsPerS))
	}
}

// recordSend records the outcome of a message's send in both ledgers. A refusal fails the run.
func (r *rounds) recordSend(ctx context.Context, number uint64, called time.Duration, err error) {
	switch {
	case err == nil:
		r.workers.Acknowledged(number)
		r.keepers.Acknowledged(number)
		r.sends.Add(1)
		r.answered(called)
	case errors.Is(err, client.ErrOutcomeUnknown) || ctx.Err() != nil:
		// The ledgers' default outcome is unknown.
	default:
		r.notStored(number)
		r.fail(fmt.Errorf("bench: a send was refused: %w", err))
	}
}

// notStored records that a message must never be delivered.
func (r *rounds) notStored(number uint64) {
	r.workers.Refused(number)
	r.keepers.Refused(number)
}

// pace waits until the next batch is due, given that the last one had n messages and was due at due. It also waits
// while a group is far behind. It returns the new due time.
func (r *rounds) pace(due time.Time, n, perS int) time.Time {
	due = due.Add(time.Duration(n) * time.Second / time.Duration(perS))
	if late := time.Since(due); late > 0 {
		due = due.Add(late) // do not catch up after an outage
	}
	for wait := time.Until(due); ; wait = workStep {
		if rig.Sleep(r.sending, wait) != nil {
			return due
		}
		if sent := r.sends.Load(); !r.workers.behind(sent) && !r.keepers.behind(sent) {
			return due
		}
	}
}

// reserve gives messages the same numbers in both ledgers.
func (r *rounds) reserve(n int) uint64 {
	r.reserving.Lock()
	defer r.reserving.Unlock()
	r.keepers.Reserve(n)
	return r.workers.Reserve(n)
}

// holder is one session of a consumer.
type holder struct {
	r       *rounds
	book    *book
	random  *rand.Rand
	session *client.Session
	number  uint32 // the session's number in Regrants
	lease   time.Duration
	late    []held // only in Long: messages to ack after their leases have ended
}

// held is a message that a holder has leased.
type held struct {
	*client.Delivery
	number uint64
	name   uint32 // its handle in Regrants
	until  time.Time
}

// hold opens a session. It returns nil if that fails, which ends the run.
func (r *rounds) hold(ctx context.Context, c *client.Client, group string, b *book, random *rand.Rand, lease time.Duration) *holder {
	s, err := c.Register(ctx, group, client.RegisterOptions{})
	for r.isFull(err) {
		time.Sleep(popAwait)
		s, err = c.Register(ctx, group, client.RegisterOptions{})
	}
	if err != nil {
		if ctx.Err() == nil {
			r.fail(fmt.Errorf("bench: register: %w", err))
		}
		return nil
	}
	return &holder{r: r, book: b, random: random, session: s, number: b.leases.NewSession(), lease: lease}
}

// leave closes the session, which releases its messages.
func (h *holder) leave(ctx context.Context) {
	h.book.leases.Leaving(h.number, h.r.now())
	if err := h.session.Close(ctx); err != nil && ctx.Err() == nil {
		h.r.fail(fmt.Errorf("bench: a session could not leave: %w", err))
	}
}

// lost counts a session that ended without being closed. That is a violation, because no outage lasts as long as the
// session timeout.
func (h *holder) lost() {
	h.book.leases.Leaving(h.number, 0)
	h.r.sessionsLost.Add(1)
}

// pop pops messages and records them in the ledgers. After the last send, it also signals when the group is empty.
func (h *holder) pop(ctx context.Context, most int) []held {
	r := h.r
	quiet := r.quiet.Load() // read first: a pop that overlaps the last sends may miss them
	called := r.now()
	batch, err := h.session.Pop(ctx, client.PopOptions{Topic: roundsTopic, Max: most, Invisible: h.lease, Await: popAwait})
	if err != nil {
		if !errors.Is(err, client.ErrConnectionLost) && h.session.Err() == nil && ctx.Err() == nil {
			r.fail(fmt.Errorf("bench: pop: %w", err))
		}
		return nil
	}
	arrived := r.now()
	r.answered(called)
	if quiet && len(batch.Deliveries) == 0 && batch.Leased == 0 && batch.Waiting == 0 {
		h.book.once.Do(func() { close(h.book.empty) })
	}
	taken := make([]held, 0, len(batch.Deliveries))
	for _, d := range batch.Deliveries {
		body, err := d.Body()
		number, _, ok := parseCrashBody(body, len(body))
		if err != nil || !ok || !h.book.known(number) {
			h.book.Damaged()
			continue
		}
		h.book.Delivered(number, d.Token)
		h.book.Endings.Delivered(number, d.Token, called, d.Checkpoint)
		if d.Attempt > 1 {
			r.again.Add(1)
		}
		if d.Failures > 0 && d.Key() != "" {
			r.retriedMembers.Add(1)
		}
		taken = append(taken, held{Delivery: d, number: number, name: h.book.leases.Delivered(DeliveryNote{
			Number: number, ID: d.ID, Token: d.Token, Attempt: d.Attempt, Session: h.number,
			Called: called, Arrived: arrived, Lease: h.lease,
		})})
	}
	return taken
}

// ack acks messages and records the outcomes. Some acks get a short timeout, so that those near a kill remain
// unanswered.
func (h *holder) ack(ctx context.Context, all []held) {
	if len(all) == 0 {
		return
	}
	r := h.r
	deliveries := make([]*client.Delivery, len(all))
	for i := range all {
		deliveries[i] = all[i].Delivery
	}
	in := ctx
	if !r.quiet.Load() && h.random.IntN(hasteOneOf) == 0 {
		var cancel context.CancelFunc
		in, cancel = context.WithTimeout(ctx, ackHaste)
		defer cancel()
	}
	epoch, called := r.epoch.Load(), r.now()
	results, _ := h.session.Ack(in, deliveries...)
	var unknown []held
	for i := range results {
		switch err := results[i].Err; {
		case err == nil:
			h.book.Acked(all[i].number, all[i].Token)
			h.book.done.Add(1)
			r.acks.Add(1)
			r.answered(called)
			if epoch != 0 && r.epoch.Load() == epoch {
				h.book.leases.Vouched(epoch, called)
				epoch = 0 // once is enough
			}
		case errors.Is(err, client.ErrStale) || errors.Is(err, client.ErrAlreadySettled):
			h.book.AckRefused()
		default:
			h.book.AckUnknown(all[i].number, all[i].Token)
			h.book.done.Add(1)
			unknown = append(unknown, all[i])
		}
	}
	if in != ctx && h.session.Err() == nil && h.random.IntN(2) == 0 {
		h.ack(ctx, unknown) // repeat half of the unanswered acks
	}
}

// release releases a message without a delay.
func (h *holder) release(ctx context.Context, m *held) {
	h.book.leases.Releasing(m.name, h.r.now())
	h.session.Release(ctx, m.Delivery, 0) // ignore errors: the lease may have ended
}

// work runs a consumer of the workers' group until the run ends. It acks most messages, and sometimes replaces its
// session.
func (r *rounds) work(ctx context.Context, c *client.Client, random *rand.Rand) {
	for r.ending.Err() == nil {
		h := r.hold(ctx, c, workGroup, &r.workers, random, workLease)
		if h == nil {
			return
		}
		for r.ending.Err() == nil && h.session.Err() == nil {
			taken := h.pop(ctx, workPop)
			if !r.quiet.Load() && len(taken) > 0 && random.IntN(leaveOneOf) == 0 {
				break
			}
			acks := taken[:0]
			for i := range taken {
				if r.quiet.Load() || r.load.treat(ctx, h, &taken[i]) {
					acks = append(acks, taken[i])
				}
			}
			h.ack(ctx, acks)
		}
		if h.session.Err() != nil && ctx.Err() == nil {
			h.lost()
			continue
		}
		h.leave(ctx)
	}
}

// mistreat fails bad messages, and randomly abandons or releases a few others. It reports whether the caller should ack
// the message.
func mistreat(ctx context.Context, h *holder, m *held) bool {
	switch {
	case m.number%badOneOf == 0 && h.random.IntN(luckOneOf) > 0:
		h.failAgain(ctx, m)
		return false
	case m.Attempt > 1:
		return true
	case h.random.IntN(forgetOneOf) == 0:
		return false
	case h.random.IntN(returnOneOf) == 0:
		h.release(ctx, m)
		return false
	}
	return true
}

// keep runs the consumer of the keepers' group. It acks most messages at once, and holds some across kills and
// restarts.
func (r *rounds) keep(ctx context.Context, c *client.Client, random *rand.Rand) {
	for r.ending.Err() == nil {
		h := r.hold(ctx, c, keepGroup, &r.keepers, random, keepLease)
		if h == nil {
			return
		}
		left := h.keepUntilQuiet(ctx)
		if h.session.Err() != nil && ctx.Err() == nil {
			h.lost()
			continue
		}
		h.ack(ctx, left)
		// Close the session, which releases the long leases from pops whose answers were lost.
		h.leave(ctx)
		if r.quiet.Load() {
			break
		}
	}
	for r.ending.Err() == nil {
		h := r.hold(ctx, c, keepGroup, &r.keepers, random, workLease)
		if h == nil {
			return
		}
		for r.ending.Err() == nil && h.session.Err() == nil {
			h.ack(ctx, h.pop(ctx, keepPop))
		}
		if h.session.Err() != nil && ctx.Err() == nil {
			h.lost()
			continue
		}
		h.leave(ctx)
	}
}

// keepUntilQuiet consumes until the sends have ended, and returns the messages that it still holds.
func (h *holder) keepUntilQuiet(ctx context.Context) (keeping []held) {
	r := h.r
	for r.ending.Err() == nil && h.session.Err() == nil && !r.quiet.Load() {
		taken := h.pop(ctx, keepPop)
		acks := make([]held, 0, len(taken))
		for i := range taken {
			if h.random.IntN(keepOneOf) == 0 && len(keeping) < keepMost {
				taken[i].until = time.Now().Add(keepFor)
				keeping = append(keeping, taken[i])
				continue
			}
			acks = append(acks, taken[i])
		}
		for len(keeping) > 0 && time.Now().After(keeping[0].until) {
			acks = append(acks, keeping[0])
			keeping = keeping[1:]
		}
		h.ack(ctx, acks)
	}
	return keeping
}
