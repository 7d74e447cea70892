package drill

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
)

const (
	longBatch = 64
	// longBatches is how many batches a producer sends before a new one replaces it.
	longBatches = 20
	// A worker fails, renews or acks late one in this many messages.
	failOneOf  = 50
	renewOneOf = 50
	lateOneOf  = 200
	// lateAfter is the delay of a late ack. It ends after the lease, and usually before the message is delivered again.
	lateAfter = workLease + 500*time.Millisecond
)

// produce sends batches of plain, of delayed and of keyed messages.
func (l *long) produce(ctx context.Context, c *client.Client, random *rand.Rand) {
	var p *client.Producer
	due := time.Now()
	for n := 0; l.sending.Err() == nil; n++ {
		if n%longBatches == 0 {
			p = c.Producer(client.ProducerOptions{Compression: client.CompressNone})
			l.producers.Add(1)
		}
		messages := make([]*client.Message, 1+random.IntN(longBatch))
		first := l.reserve(len(messages))
		for i := range messages {
			messages[i] = l.message(random, first+uint64(i))
		}
		switch random.IntN(4) {
		case 0:
			l.sendDelayed(ctx, c, p, messages, first, random)
		case 1:
			l.sendKeyed(ctx, p, messages, first, random)
		default:
			if random.IntN(2) == 0 {
				AddKeys(messages, random)
			}
			called := l.now()
			results, _ := p.SendBatch(ctx, roundsTopic, messages)
			for i := range results {
				l.recordSend(ctx, first+uint64(i), called, results[i].Err)
			}
			l.operator.mayCancel(first, results)
		}
		due = l.pace(due, len(messages), max(l.o.Rate/l.o.Producers, 1))
	}
}

func (l *long) message(random *rand.Rand, number uint64) *client.Message {
	size := crashBodyBytes + random.IntN(mostSendBytes-crashBodyBytes)
	return &client.Message{Body: appendCrashBody(nil, size, number, l.now())}
}

// sendDelayed sends delayed messages and recalls one of them.
func (l *long) sendDelayed(ctx context.Context, c *client.Client, p *client.Producer, messages []*client.Message, first uint64, random *rand.Rand) {
	called := l.now()
	most := min(longMaxDelay, l.o.Duration/longParts)
	l.mu.Lock()
	for i, m := range messages {
		m.Delay = time.Duration(1+random.Int64N(most.Milliseconds())) * time.Millisecond
		l.due[first+uint64(i)] = called + m.Delay
	}
	l.mu.Unlock()
	results, _ := p.SendBatch(ctx, roundsTopic, messages)
	recall := random.IntN(len(messages))
	for i := range results {
		number, err := first+uint64(i), results[i].Err
		if err == nil {
			l.delayed.Add(1)
		}
		if id, pending := results[i].Delayed(); err == nil && i == recall && pending {
			l.recall(ctx, c, number, called, id)
			continue
		}
		l.recordSend(ctx, number, called, err)
	}
}

// recall recalls a message. It records the message's send in the ledgers only once the outcome of the recall is known.
func (l *long) recall(ctx context.Context, c *client.Client, number uint64, called time.Duration, id client.DelayedID) {
	errs, err := clienthook.Of(c).Recall(ctx, roundsTopic, id)
	if err == nil {
		err = errs[0]
	}
	switch {
	case err == nil:
		l.recalled.Add(1)
		l.notStored(number)
		l.mu.Lock()
		delete(l.due, number)
		l.mu.Unlock()
	case errors.Is(err, client.ErrAlreadyDelivered):
		l.recordSend(ctx, number, called, nil)
	case errors.Is(err, client.ErrOutcomeUnknown) || ctx.Err() != nil:
	default:
		l.fail(fmt.Errorf("bench: recall: %w", err))
	}
}

// sendKeyed sends messages with unique keys, and then checks that a message that repeats one of the keys is recognized
// as a duplicate.
func (l *long) sendKeyed(ctx context.Context, p *client.Producer, messages []*client.Message, first uint64, random *rand.Rand) {
	for i, m := range messages {
		m.UniqueKey = strconv.FormatUint(first+uint64(i), 10)
	}
	called := l.now()
	results, _ := p.SendBatch(ctx, roundsTopic, messages)
	for i := range results {
		l.recordSend(ctx, first+uint64(i), called, results[i].Err)
	}
	i := random.IntN(len(results))
	if results[i].Err != nil {
		return
	}
	number := l.reserve(1)
	again := l.message(random, number)
	again.Topic, again.UniqueKey = roundsTopic, messages[i].UniqueKey
	calledAgain := l.now()
	r, err := p.Send(ctx, again)
	switch {
	case err == nil && r.ID == results[i].ID:
		l.known.Add(1)
		l.notStored(number)
	case err == nil && l.now()-called < longKeyFor:
		l.missed.Add(1)
		fallthrough
	default:
		l.recordSend(ctx, number, calledAgain, err)
	}
}

// treat randomly fails, renews or postpones the ack of a message, or else calls mistreat. It reports whether the caller
// should ack the message.
func (l *long) treat(ctx context.Context, h *holder, m *held) bool {
	l.arrived(m)
	for len(h.late) > 0 && time.Now().After(h.late[0].until) {
		h.ack(ctx, h.late[:1])
		h.late = h.late[1:]
	}
	switch {
	case h.random.IntN(failOneOf) == 0:
		l.failures.Add(1)
		h.book.leases.Releasing(m.name, l.now())
		h.session.Fail(ctx, m.Delivery, "once more") // ignore errors: the lease may have ended
		return false
	case h.random.IntN(renewOneOf) == 0:
		h.session.Extend(ctx, m.Delivery, 2*workLease)
		return true
	case h.random.IntN(lateOneOf) == 0:
		m.until = time.Now().Add(lateAfter)
		h.late = append(h.late, *m)
		return false
	}
	return mistreat(ctx, h, m)
}

// arrived counts a delayed message that was delivered early.
func (l *long) arrived(m *held) {
	now := l.now()
	l.mu.Lock()
	defer l.mu.Unlock()
	if due, ok := l.due[m.number]; ok {
		if now < due {
			l.early++
			l.earlyMost = max(l.earlyMost, due-now)
		}
		delete(l.due, m.number)
	}
}
