package waitlist

import (
	"math/bits"
	"slices"

	"github.com/leasemq/leasemq/broker/internal/holdup"
)

// The methods of this file note which pops may now get a job. The next call of Serve tries them.

// Wake has Serve try the line of a subscription.
func (l *List[P]) Wake(sub uint32) {
	if s := &l.bySub[sub]; s.pops[InLine].head != nil && !s.woken {
		s.woken = true
		l.woken = append(l.woken, sub)
	}
}

// WakeSession returns the pops of a session to their lines, and wakes those. The session may have room for a job again.
func (l *List[P]) WakeSession(session uint32) {
	for _, p := range l.bySession[session] {
		e := p.entry()
		if e.place == ForSession {
			l.move(e, InLine)
		}
		l.Wake(e.terms.Sub)
	}
}

// WakeWithSessions is Wake for an event that may have given room to any session of the subscription.
func (l *List[P]) WakeWithSessions(sub uint32) {
	for pops := &l.bySub[sub].pops[ForSession]; pops.head != nil; {
		l.move(pops.head, InLine)
	}
	l.Wake(sub)
}

// WakeAll wakes every subscription, whatever it or its sessions wait for.
func (l *List[P]) WakeAll() {
	l.End(l.parkedFor)
	for sub := range l.bySub {
		l.WakeWithSessions(uint32(sub))
	}
}

// Park notes that some reasons have kept jobs from a pop of a subscription. End wakes the subscription for any of
// them. Only End, EndWhere and WakeAll remove the note.
func (l *List[P]) Park(sub uint32, why holdup.Set) {
	s := &l.bySub[sub]
	for added := why &^ s.parked; added != 0; added &= added - 1 {
		bit := bits.TrailingZeros32(uint32(added))
		l.parked[bit] = append(l.parked[bit], sub)
	}
	s.parked |= why
	l.parkedFor |= why
}

// IsParked reports whether a subscription waits for the end of any of the reasons.
func (l *List[P]) IsParked(sub uint32, why holdup.Set) bool { return l.bySub[sub].parked.Has(why) }

// AnyParked reports whether some subscription waits for the end of any of the reasons.
func (l *List[P]) AnyParked(why holdup.Set) bool { return l.parkedFor.Has(why) }

// End wakes the subscriptions that are parked under any of the reasons.
func (l *List[P]) End(why holdup.Set) { l.EndWhere(why, func(uint32) bool { return true }) }

// EndWhere is End for reasons that end for each subscription at its own time. The subscription that was parked first is
// served first.
func (l *List[P]) EndWhere(why holdup.Set, hasEnded func(sub uint32) bool) {
	for why &= l.parkedFor; why != 0; why &= why - 1 {
		bit := bits.TrailingZeros32(uint32(why))
		reason, first := holdup.Set(1)<<bit, len(l.woken)
		l.parked[bit] = slices.DeleteFunc(l.parked[bit], func(sub uint32) bool {
			if !hasEnded(sub) {
				return false
			}
			l.bySub[sub].parked &^= reason
			l.Wake(sub)
			return true
		})
		slices.Reverse(l.woken[first:])
		if len(l.parked[bit]) == 0 {
			l.parkedFor &^= reason
		}
	}
}

// indexLoading is a reason of this package alone. It ends too soon to be worth a report.
const indexLoading holdup.Set = 1 << 31

// AwaitIndex parks a subscription until the next call of IndexLoaded.
func (l *List[P]) AwaitIndex(sub uint32) { l.Park(sub, indexLoading) }

// IndexLoaded wakes the subscriptions that wait for a block of the queue index.
func (l *List[P]) IndexLoaded() { l.End(indexLoading) }

// IsIdle reports whether no subscription is woken or waits for the index.
func (l *List[P]) IsIdle() bool { return len(l.woken) == 0 && !l.AnyParked(indexLoading) }
