package lease

import "github.com/leasemq/leasemq/internal/container/slab"

// keyOwner is the part of a Table that package keytable may call. It implements keytable.Owner.
type keyOwner struct{ t *Table }

func (o keyOwner) NowMs() int64               { return o.t.wheel.Now() }
func (o keyOwner) Subs(group uint32) []uint32 { return o.t.Subs.OfGroup(group) }
func (o keyOwner) Violation(what string)      { o.t.violate("%s", what) }

func (o keyOwner) Leased(group uint32) (n int) {
	for _, slot := range o.t.Subs.OfGroup(group) {
		n += int(o.t.subs.At(slot).leased)
	}
	return n
}

func (o keyOwner) LevelQueues(topic uint32) uint16 {
	if o.t.LevelQueues == nil {
		return 0
	}
	return o.t.LevelQueues(topic)
}

func (o keyOwner) KeyOpened(slot uint32, queue uint16) {
	if o.t.OnReady != nil {
		o.t.OnReady(slot, queue)
	}
}

func (o keyOwner) RateOpened(slot uint32) {
	if o.t.OnStartRoom != nil {
		o.t.OnStartRoom(slot)
	}
}

// entryLinks implements keytable.Links. The id of a message is the index of its entry, which is on no other list while
// it is ready.
type entryLinks struct{ entries *slab.Slab[entry] }

func (s entryLinks) At(i uint32) (offset uint64, prev, next uint32) {
	e := s.entries.At(i)
	return e.offset, e.prev, e.next
}

func (s entryLinks) Link(prev, next uint32) {
	if prev != 0 {
		s.entries.Mut(prev).next = next
	}
	if next != 0 {
		s.entries.Mut(next).prev = prev
	}
}
