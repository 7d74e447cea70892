package heartbeat

import (
	"iter"
	"sync/atomic"
)

// liveTable finds live sessions by id. One goroutine at a time may change it, while any others read it without a lock.
//
// Every request of a session needs a lookup, and with many sessions each memory access is a CPU cache miss. The table
// is therefore a simple chained hash table with more chains than a broker can have sessions. It is never resized, and
// because ids are sequential, nearly every chain has at most one session.
type liveTable struct {
	pages [chainCount / pageChains]atomic.Pointer[chainPage] // allocated on first use
}

const (
	chainCount = 1 << 18
	pageChains = 1 << 10
)

type chainPage [pageChains]atomic.Pointer[Live]

// chainOf returns the index of the chain for a session id. The counter in an id restarts in each epoch, so each epoch
// starts at a different chain.
func chainOf(id uint64) uint32 {
	epoch, counter := uint32(id>>32), uint32(id)
	return (epoch*0x9e3779b1 + counter) % chainCount
}

// find returns the session with the given id, or nil.
func (t *liveTable) find(id uint64) *Live {
	chain := chainOf(id)
	page := t.pages[chain/pageChains].Load()
	if page == nil {
		return nil
	}
	l := page[chain%pageChains].Load()
	for l != nil && l.ID != id {
		l = l.next.Load()
	}
	return l
}

// head returns the head of the chain for id, and allocates its page if necessary.
func (t *liveTable) head(id uint64) *atomic.Pointer[Live] {
	chain := chainOf(id)
	page := &t.pages[chain/pageChains]
	if page.Load() == nil {
		page.Store(new(chainPage))
	}
	return &page.Load()[chain%pageChains]
}

// add inserts l, which must not be in the table.
func (t *liveTable) add(l *Live) {
	head := t.head(l.ID)
	l.next.Store(head.Load())
	head.Store(l)
}

// remove unlinks l, which must be in the table. It leaves l.next intact, because a reader may be at l.
func (t *liveTable) remove(l *Live) {
	link := t.head(l.ID)
	for link.Load() != l {
		link = &link.Load().next
	}
	link.Store(l.next.Load())
}

// all iterates over the sessions in no particular order.
func (t *liveTable) all() iter.Seq[*Live] {
	return func(yield func(*Live) bool) {
		for i := range t.pages {
			page := t.pages[i].Load()
			for k := 0; page != nil && k < pageChains; k++ {
				for l := page[k].Load(); l != nil; l = l.next.Load() {
					if !yield(l) {
						return
					}
				}
			}
		}
	}
}
