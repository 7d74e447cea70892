package client

import (
	"context"
	"fmt"
	"sync"

	"github.com/leasemq/leasemq/protocol"
	"golang.org/x/sync/semaphore"
)

// quickSlots are the pop slots that pops which wait at the broker leave to those that do not.
const quickSlots = 16

// popSlots are the pop slots of a session: each carries one pop at a time. A slot takes memory when it is used first.
type popSlots struct {
	all     *semaphore.Weighted
	waiting *semaphore.Weighted // those that pops may have which wait at the broker

	mu   sync.Mutex
	used int        // slots 0 to used-1 were used
	free []*popSlot // of these, not in use now
	lost []*popSlot // these, too; the answer to their last pop was lost
}

// newPopSlots are the slots that the broker of a connection with these limits allows.
func newPopSlots(l *limits) popSlots {
	if l.sessionCredit {
		return popSlots{all: semaphore.NewWeighted(protocol.MaxPopSlotWide + 1), waiting: semaphore.NewWeighted(protocol.MaxPopSlotWide + 1 - quickSlots)}
	}
	return popSlots{all: semaphore.NewWeighted(protocol.MaxPopSlot + 1), waiting: semaphore.NewWeighted(protocol.MaxPopSlot + 1)}
}

// takeSlot waits for a free slot. One whose last answer was lost goes first: what the broker may hold for it is then
// given back. waits: the pop is to wait at the broker.
func (s *Session) takeSlot(ctx context.Context, waits bool) (*popSlot, error) {
	p := &s.slots
	if waits {
		if err := s.acquire(ctx, p.waiting); err != nil {
			return nil, err
		}
	}
	if err := s.acquire(ctx, p.all); err != nil {
		if waits {
			p.waiting.Release(1)
		}
		return nil, err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, list := range []*[]*popSlot{&p.lost, &p.free} {
		if n := len(*list); n > 0 {
			slot := (*list)[n-1]
			*list = (*list)[:n-1]
			return slot, nil
		}
	}
	p.used++
	return &popSlot{number: uint8(p.used - 1)}, nil
}

// freeSlot ends the use of a slot that takeSlot gave.
func (s *Session) freeSlot(slot *popSlot, waits bool) {
	p := &s.slots
	p.mu.Lock()
	if slot.lost {
		p.lost = append(p.lost, slot)
	} else {
		p.free = append(p.free, slot)
	}
	p.mu.Unlock()
	p.all.Release(1)
	if waits {
		p.waiting.Release(1)
	}
}

// unanswered returns the number of free slots whose last answer was lost.
func (p *popSlots) unanswered() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.lost)
}

// acquire takes one of sem, or ends with ctx or the session.
func (s *Session) acquire(ctx context.Context, sem *semaphore.Weighted) error {
	if sem.TryAcquire(1) {
		return nil
	}
	either, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(s.ctx, cancel)()
	switch err := sem.Acquire(either, 1); {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return fmt.Errorf("leasemq: %s: %w", protocol.OpPop, ctx.Err())
	}
	return s.Err()
}
