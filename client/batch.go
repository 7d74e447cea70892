package client

import (
	"fmt"
	"math/bits"
	"sync"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// Batch is the result of one pop. Its deliveries share one buffer.
type Batch struct {
	// Deliveries is empty if no message became ready in time.
	Deliveries []*Delivery

	// Leased is the number of the topic's messages that the group has leased, including this batch. Waiting is the
	// number of retrying messages.
	Leased, Waiting uint64

	body   []byte
	memory []Delivery
}

// bodyPools holds buffers for the bodies of POP and PEEK answers, by the power of two of their capacity. Only
// Batch.Release refills the pools. Most callers never call it, so buffers are allocated with their exact size. A pooled
// buffer is reused only if it happens to be large enough, which is usual when a consumer's batches are similar.
var bodyPools [maxFrameClass + 1]sync.Pool

var batches = sync.Pool{New: func() any { return new(Batch) }}

// popAnswers pools decoded answers, whose rows are needed only during newBatch.
var popAnswers = sync.Pool{New: func() any { return new(protocol.PopAnswer) }}

func newBody(n int) []byte {
	if class := bits.Len(uint(n)) - 1; class >= minFrameClass && class <= maxFrameClass {
		if b, _ := bodyPools[class].Get().(*[]byte); b != nil && cap(*b) >= n {
			return (*b)[:n]
		}
	}
	return make([]byte, n)
}

// Release recycles the batch's memory for later pops; it does not release any lease. Calling it is optional.
// Afterwards, do not use any delivery, body or receipt of the batch.
func (b *Batch) Release() {
	if class := bits.Len(uint(cap(b.body))) - 1; class >= minFrameClass && class <= maxFrameClass {
		body := b.body[:0]
		bodyPools[class].Put(&body)
	}
	for i := range b.memory {
		b.memory[i].forgetOutput()
	}
	clear(b.memory)
	clear(b.Deliveries)
	b.body, b.Deliveries = nil, b.Deliveries[:0]
	batches.Put(b)
}

// shortestLease returns the length of the shortest lease in the batch, which must not be empty.
func (b *Batch) shortestLease() time.Duration {
	shortest := b.memory[0].lease
	for i := range b.memory {
		shortest = min(shortest, b.memory[i].lease)
	}
	return shortest
}

// newBatch decodes the body of a POP answer. It returns an error if the body is malformed. A damaged record affects
// only its own delivery; see StoredMessage.Err.
func newBatch(s *Session, topic string, body []byte, times popTimes) (*Batch, error) {
	answer := popAnswers.Get().(*protocol.PopAnswer)
	defer func() {
		clear(answer.Rows)
		answer.Records = nil
		popAnswers.Put(answer)
	}()
	if err := answer.Decode(body); err != nil {
		return nil, fmt.Errorf("leasemq: invalid answer from the broker: %w", err)
	}
	b := batches.Get().(*Batch)
	b.body, b.Leased, b.Waiting = body, answer.Leased, answer.Waiting
	n := len(answer.Rows)
	if n > cap(b.memory) {
		b.memory = make([]Delivery, n)
	}
	b.memory = b.memory[:n]
	if n > cap(b.Deliveries) {
		b.Deliveries = make([]*Delivery, 0, n)
	}
	for i := range b.memory {
		d, row := &b.memory[i], &answer.Rows[i]
		d.session = s
		d.read(protocol.OpPop, topic, answer.Record(i))
		d.Token, d.Attempt = row.Token, int(row.Attempt)
		d.Receipt, d.Checkpoint = row.Receipt, row.Checkpoint
		d.Failures, d.Expiries, d.SessionLosses = int(row.Failures), int(row.Expiries), int(row.SessionLosses)
		d.HasSteps, d.MayHaveSteps = row.Steps&protocol.JobHasSteps != 0, row.Steps&protocol.JobMayHaveSteps != 0
		d.renewalsLeft, d.budget = renewals(row.RenewalsLeft), budget(row.BudgetMs)
		remaining := milliseconds(row.RemainingMs)
		d.deadline, d.lease = times.leaseStart(remaining).Add(remaining-s.downtime()), remaining
		b.Deliveries = append(b.Deliveries, d)
	}
	return b, nil
}
