package node

import (
	"errors"
	"slices"
	"sync"

	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/state/dedup"
	"github.com/leasemq/leasemq/internal/storage/scheduler"
	"github.com/leasemq/leasemq/internal/storage/stored"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// MessageOfKey returns the id of the message that has a unique key in a topic, and a hint for Locate. ok is false if the
// key finds no message; see state.State.MessageOfKey.
func (rd *Reader) MessageOfKey(topic uint32, key []byte) (id codec.MessageID, hint FoundMessage, ok bool) {
	at, ok := rd.State.MessageOfKey(topic, dedup.Hash(key), state.Now{DelayMs: rd.StampMs(), LeaseMs: rd.NowMs()})
	switch {
	case !ok:
		return id, hint, false
	case at.Queue&state.PlaceDelayed != 0:
		hint.Handle = codec.DelayHandle(at.Offset)
	default:
		hint.State, hint.MessageName = protocol.MessageQueued, state.MessageName{Topic: topic, Queue: at.Queue, Offset: at.Offset}
	}
	return at.ID, hint, true
}

// Lookup is a search for a message.
type Lookup struct {
	ID     codec.MessageID
	Client request.Client
	// Found is the result. Before the search, it may have the message's delay handle, or its place with the state
	// MessageQueued.
	Found FoundMessage
	Err   error

	scanned func()
	skipped error // the failure to read a record that may be the message's
}

// scanQueue holds the lookups that wait for the next scan of the copies and the delayed messages. One scan serves all
// of them, on a worker that does nothing else. However many clients ask for such messages, they therefore use one core
// at most, wait for two scans at most, and delay no other request.
type scanQueue struct {
	mu      sync.Mutex
	lookups []*Lookup
}

// Locate searches for a message, and returns true if l has its result. If the search needs a scan, Locate returns false,
// and scanned is called when l has its result. scanned must not block. Locate may wait for the disk, and must be called
// without the lock.
func (rd *Reader) Locate(l *Lookup, scanned func()) (done bool) {
	done = true
	if rd.search([]*Lookup{l}, func() { done = rd.findBriefly(l) }); done {
		return true
	}
	l.scanned = scanned
	rd.scans.mu.Lock()
	defer rd.scans.mu.Unlock()
	if rd.scans.lookups = append(rd.scans.lookups, l); len(rd.scans.lookups) == 1 {
		rd.ScanWorkers.Add(l.Client, rd.scan)
	}
	return false
}

// scan serves the queued lookups.
func (rd *Reader) scan() {
	rd.scans.mu.Lock()
	lookups := rd.scans.lookups
	rd.scans.lookups = nil
	rd.scans.mu.Unlock()
	wanted := slices.DeleteFunc(slices.Clone(lookups), func(l *Lookup) bool { return l.Client.Gone() })
	rd.search(wanted, func() {
		first, rest := rd.Log.First(), rd.findAmongCopies(wanted)
		if rd.findDelayed(rest); rd.Log.First() != first { // retention may have copied a delayed message that was delivered
			rd.findAmongCopies(slices.DeleteFunc(rest, func(l *Lookup) bool { return l.Found.State != protocol.MessageUnknown }))
		}
		for _, l := range wanted {
			if l.Found.State == protocol.MessageUnknown && l.skipped != nil {
				l.Err = l.skipped
			}
		}
	})
	for _, l := range lookups {
		l.scanned()
	}
}

// search calls find, and translates the errors that it leaves in lookups. A panic fails them all and disconnects their
// clients.
func (rd *Reader) search(lookups []*Lookup, find func()) {
	defer func() {
		panicked := recover()
		for _, l := range lookups {
			switch {
			case panicked != nil:
				l.Err = errors.New("the search has failed")
				l.Client.Abort(panicked)
			case errors.Is(l.Err, stored.ErrLost):
				l.Err = &protocol.RequestError{Status: protocol.Unreadable, Message: l.Err.Error()}
			case errors.Is(l.Err, mmaplog.ErrRemoved): // the segment was deleted during the search
				l.Found, l.Err = FoundMessage{}, nil
			case errors.Is(l.Err, scheduler.ErrSearchLimit): // a repetition would find no more
				l.Err = &protocol.RequestError{Status: protocol.HandleNotFound, Message: l.Err.Error()}
			case l.Err != nil: // a read has failed
				l.Err = UnreadableNow(l.Err)
			}
		}
	}()
	find()
}

// SubsToWaitIn returns the slots of the subscriptions among which a wait for a job of a topic must choose. An assigned
// or unsubscribed group counts only if there is no other kind, because its jobs cannot be waited for. The caller holds
// the lock, and must not modify the slice.
func (rd *Reader) SubsToWaitIn(topic uint32) []uint32 {
	subs := rd.State.Leases.Subs.OfTopic(topic)
	if len(subs) <= 1 {
		return subs
	}
	others := slices.DeleteFunc(slices.Clone(subs), func(slot uint32) bool {
		g, _ := rd.State.Sessions.GroupByID(rd.State.Leases.At(slot).Group)
		return g.Rules.Assigned || rd.IsUnsubscribed(slot)
	})
	if len(others) == 0 {
		return subs
	}
	return others
}
