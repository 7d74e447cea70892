package heartbeat

import (
	"iter"
	"sync/atomic"
)

// liveTable finds live sessions by id. One goroutine at a time changes it, and any may read it meanwhile without a
// lock.
//
// Every request of a session looks here, and so does its end, and with many sessions each line of memory that they
// touch is a miss of the processor's cache. So it is a plain table of chains, with more chains than a broker has
// sessions: it is never made anew, and since ids count up, nearly every chain has one session or none.
type liveTable struct {
	pages [chainCount / pageChains]atomic.Pointer[chainPage] // each is made when it is needed
}

const (
	chainCount = 1 << 18
	pageChains = 1 << 10
)

type chainPage [pageChains]atomic.Pointer[Live]

// chainOf is the chain of a session. Ids begin anew in each epoch, and so at another chain.
func chainOf(id uint64) uint32 {
	epoch, counter := uint32(id>>32), uint32(id)
	return (epoch*0x9e3779b1 + counter) % chainCount
}

// find is the session with an id; nil: there is none.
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

// head is the beginning of the chain of a session.
func (t *liveTable) head(id uint64) *atomic.Pointer[Live] {
	chain := chainOf(id)
	page := &t.pages[chain/pageChains]
	if page.Load() == nil {
		page.Store(new(chainPage))
	}
	return &page.Load()[chain%pageChains]
}

// add puts in a session that is not there.
func (t *liveTable) add(l *Live) {
	head := t.head(l.ID)
	l.next.Store(head.Load())
	head.Store(l)
}

// remove takes out a session that is there. Its link stays, for a reader that has come as far as it.
func (t *liveTable) remove(l *Live) {
	link := t.head(l.ID)
	for link.Load() != l {
		link = &link.Load().next
	}
	link.Store(l.next.Load())
}

// all gives out the sessions, in no order.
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
