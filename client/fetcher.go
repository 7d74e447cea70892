package client

import (
	"context"
	"errors"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// answerPatience is how long the answer to an ack or a release, or to a pop that has waited, may take before it is
// asked for again.
const answerPatience = 10 * time.Second

// fetchBytes is how much a pop asks for at most for each message (one comes however long it is). A broker serves a
// pop when its connection has room for as much as it asks for.
const fetchBytes = 64 << 10

// emptyTooSoon: a pop that was to wait and came back with nothing before this is not repeated at once.
const emptyTooSoon = 100 * time.Millisecond

// fetch takes messages in s until s or ctx is over (nil), or until a pop is refused in a way that ends the run. There
// is one pop at a time, for what there is room for. While all workers are busy it does not wait at the broker: what
// comes then is better given to somebody who is free.
func (r *consumerRun) fetch(ctx context.Context, s *Session) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(s.ctx, cancel)()
	var wait backOff
	create := r.opts.Create // for the first time only: a topic that is deleted afterwards stays so, and ends the run
	late := false           // the pop before got no answer in time
	for {
		n, await, returns := r.waitForRoom(ctx)
		if n == 0 {
			return nil
		}
		began := time.Now()
		batch, err := r.pop(ctx, s, n, await, create)
		if err == nil {
			create = false
			r.take(s, n, returns, batch.Deliveries)
		}
		switch {
		case err == nil && (len(batch.Deliveries) > 0 || await == 0 || time.Since(began) >= emptyTooSoon):
			wait.reset()
			r.complained, late = "", false
			continue
		case ctx.Err() != nil, s.Err() != nil:
			return nil
		case endsRun(err):
			return err
		case errors.Is(err, context.DeadlineExceeded) && !late:
			late = true // an outage in the middle of a pop takes the time of that one
		case err != nil && !errors.Is(err, ErrDraining): // of that the end of the connection tells
			r.complain("cannot pop", err)
		}
		if !pause(ctx, wait.next()) {
			return nil
		}
	}
}

// pop takes up to n messages. One that gets no answer is given up in the end, and the next one gives back what may have
// been granted to it.
func (r *consumerRun) pop(ctx context.Context, s *Session, n int, await time.Duration, create bool) (*Batch, error) {
	ctx, cancel := context.WithTimeout(ctx, await+answerPatience)
	defer cancel()
	return s.Pop(ctx, PopOptions{
		Topic: r.k.topic, Max: n, MaxBytes: min(n*fetchBytes, protocol.MaxPopBytes), Invisible: r.opts.Invisible, Await: await,
		FilterTags: r.opts.FilterTags, Start: r.opts.Start, StartAt: r.opts.StartAt, Create: create,
	})
}

// endsRun tells whether another attempt would end with err again, or must not be made.
func endsRun(err error) bool {
	if errors.Is(err, ErrClosed) || errors.Is(err, ErrSessionFenced) {
		return true
	}
	var e *StatusError
	if !errors.As(err, &e) || !opensRun(e.Op) {
		return false
	}
	switch e.Status {
	case protocol.Invalid, protocol.Unsupported, protocol.TooLarge, protocol.TopicNotFound, protocol.GroupNotFound,
		protocol.FilterConflict, protocol.GroupModeConflict, protocol.NotAllowed:
		return true
	}
	return false
}

// opensRun tells whether a refusal of op is about the run as a whole, and not about single messages.
func opensRun(op protocol.Opcode) bool {
	switch op {
	case protocol.OpRegister, protocol.OpCreateGroup, protocol.OpPop, protocol.OpJoinTopic, protocol.OpPull:
		return true
	}
	return false
}

// waitForRoom waits until messages can be taken, and tells how many, for how long the pop may wait for them, and how
// often some were given back before it; 0: ctx has ended.
func (r *consumerRun) waitForRoom(ctx context.Context) (n int, await time.Duration, returns int) {
	for ctx.Err() == nil {
		if n, await, returns = r.roomNow(); n > 0 {
			return n, await, returns
		}
		select {
		case <-r.room:
		case <-ctx.Done():
		}
	}
	return 0, 0, 0
}

// roomNow is how many messages free workers would start at once, plus what may be taken ahead.
func (r *consumerRun) roomNow() (n int, await time.Duration, returns int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.silent || r.stopping || r.taking.Load() > 0 || r.inOrder() && r.unseen > 0 {
		return 0, 0, 0
	}
	free, buffered := r.opts.Workers-r.busy, len(r.buffer)
	if buffered > 0 && r.byKey() { // a pop for the first worker that is free has all others wait for its answer
		return 0, 0, 0
	}
	ahead := r.ahead(time.Now())
	n, await = ahead, fetchAwait
	taking := (buffered + r.batch - 1) / r.batch
	if taking <= free {
		n += (free - taking) * r.batch
	} else {
		n -= buffered - free*r.batch
	}
	if r.opts.Prefetch == 0 && taking >= free {
		if await = 0; r.pace.dry || n < ahead/2 {
			return 0, 0, 0 // looked at again when a handler returns
		}
	}
	held := len(r.jobs) + r.teller.behind()
	return min(n, protocol.MaxPopMessages, mostHeld-held), await, r.returns
}

// take makes jobs of what a pop of n messages brought. returns is how often some were given back before it.
func (r *consumerRun) take(s *Session, n, returns int, deliveries []*Delivery) {
	r.stats.popped.Add(uint64(len(deliveries)))
	now := time.Now()
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.session != s { // lost since: nobody's any more
		return
	}
	r.pace.popped(n, deliveries)
	jobs := make([]job, len(deliveries))
	for i, d := range deliveries {
		r.lastSeq++
		j := &jobs[i]
		j.d, j.held, j.seq, j.at = d, d, r.lastSeq, now
		j.moment.job = j
		r.jobs[j] = struct{}{}
		r.buffer = append(r.buffer, j)
		r.keeper.keep(j)
		r.ready.Signal()
	}
	if r.inOrder() && returns != r.returns { // what comes before these in their queues was given back meanwhile
		r.returnUnseen(0, len(r.buffer))
	}
	r.keeper.watchBuffer()
	for _, m := range r.early {
		go r.taken(&m)
	}
	r.early = nil
}
