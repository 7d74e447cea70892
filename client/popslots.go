package client

import (
	"context"
	"fmt"
	"sync"

	"github.com/leasemq/leasemq/protocol"
	"golang.org/x/sync/semaphore"
)

// quickSlots is how many pop slots are reserved for pops that do not wait at the broker.
const quickSlots = 16

// popSlots holds the pop slots of a session. Each slot carries one pop at a time, and is allocated on first use.
type popSlots struct {
	all     *semaphore.Weighted
	waiting *semaphore.Weighted // limits the slots of pops that wait at the broker

	mu   sync.Mutex
	used int        // slots 0 to used-1 have been allocated
	free []*popSlot // idle slots whose last pop was answered
	lost []*popSlot // idle slots whose last answer was lost
}

// newPopSlots returns as many slots as the broker supports.
func newPopSlots(l *limits) popSlots {
	if l.sessionCredit {
		return popSlots{all: semaphore.NewWeighted(protocol.MaxPopSlotWide + 1), waiting: semaphore.NewWeighted(protocol.MaxPopSlotWide + 1 - quickSlots)}
	}
	return popSlots{all: semaphore.NewWeighted(protocol.MaxPopSlot + 1), waiting: semaphore.NewWeighted(protocol.MaxPopSlot + 1)}
}

// takeSlot waits for a free slot. It prefers one whose last answer was lost, because the next pop in that slot releases
// the lost leases. waits says whether the pop will wait at the broker.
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

// freeSlot returns a slot from takeSlot.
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

// acquire takes one unit of sem. It fails if ctx or the session ends first.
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
