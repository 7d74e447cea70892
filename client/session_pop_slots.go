package client

import (
	"context"
	"fmt"
	"sync"

	"github.com/leasemq/leasemq/protocol"
	"golang.org/x/sync/semaphore"
)

// popSlot numbers the pops of one slot. The numbers let the broker tell a new pop from a retry, and learn whether the
// previous answer arrived. Only the goroutine that took the slot from popSlots uses it. Only a pop that was sent uses
// up a sequence number.
type popSlot struct {
	number       uint8
	sequence     uint64 // the sequence number of the latest pop that was sent
	previousLost bool   // that pop reported a lost answer, and may have to do so again
	lost         bool   // that pop got no answer

	// lostFrom is the sequence number of the first of the consecutive unanswered pops that end with the latest. It is
	// unknown which of them reached the broker.
	lostFrom     uint64
	lostFromFlag bool // the previousLost flag of that first pop
}

// next sets the pop id in r for the slot's next pop.
func (p *popSlot) next(r *protocol.PopRequest) {
	r.Slot, r.Sequence, r.PreviousLost = p.number, p.sequence+1, p.lost
}

// sent records that r was sent, and whether its answer was lost.
func (p *popSlot) sent(r *protocol.PopRequest, lost bool) {
	now := popSlot{number: p.number, sequence: r.Sequence, previousLost: r.PreviousLost, lost: lost}
	switch {
	case lost && p.lost:
		now.lostFrom, now.lostFromFlag = p.lostFrom, p.lostFromFlag
	case lost:
		now.lostFrom, now.lostFromFlag = r.Sequence, r.PreviousLost
	}
	*p = now
}

// ended updates the slot with the result of r, which was sent. status is OK if there was no answer.
func (p *popSlot) ended(r *protocol.PopRequest, status protocol.Status, err error) {
	if isRefusedUnread(status) {
		return // the broker still expects the number of r
	}
	if p.lost && status == protocol.Draining {
		return // the next pop takes the number of r, because only that number releases the lost answer
	}
	p.sent(r, isInDoubt(status) || err != nil && status == protocol.OK)
}

// isInDoubt reports whether status comes from a failing broker, which may have stored a grant that it could not answer.
func isInDoubt(status protocol.Status) bool {
	return status == protocol.StoreFailed || status == protocol.Internal
}

// isRefusedUnread reports whether the broker can answer a pop with status before it has read the pop id.
func isRefusedUnread(status protocol.Status) bool {
	return status == protocol.NotAllowed || status == protocol.LoginRequired || status == protocol.Throttled
}

// correctSequence reports whether err says that some of the unanswered pops before r never reached the broker. If so,
// it gives r the number of the first of those, so that r can be sent again. before is the slot's state before r.
func (before popSlot) correctSequence(err error, r *protocol.PopRequest) bool {
	e, ok := err.(*StatusError)
	if !ok || e.Status != StatusInvalid || !before.lost || e.Detail < before.lostFrom || e.Detail > before.sequence {
		return false
	}
	r.Sequence, r.PreviousLost = e.Detail, e.Detail > before.lostFrom || before.lostFromFlag
	return true
}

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

func newPopSlots() popSlots {
	const slots = protocol.MaxPopSlotWide + 1
	return popSlots{all: semaphore.NewWeighted(slots), waiting: semaphore.NewWeighted(slots - quickSlots)}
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
