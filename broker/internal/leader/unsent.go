package leader

import (
	"math"
	"slices"

	"github.com/leasemq/leasemq/broker/internal/leader/encoder"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// A pop's leases are granted before its messages are read, and a read can take any time. No consumer knows of such an
// unsent lease, so the wait must cost its job nothing. The leader extends the lease while its answer is late, and
// starts it again when the answer leaves. If the session ends first, the lease is released as unseen. All other leases
// and all sessions run as usual meanwhile.

const (
	// An answer is late when it has waited for more than 1/lateShare of its leases' length.
	lateShare = 10
	// unsentExtensionMs is how long one extension protects a lease, in addition to the lease's own length. A new leader
	// does not know that the answer is unsent, so the consumer has that length left to repeat its pop there.
	unsentExtensionMs = 5_000
)

// unsentAnswer is a grant whose answer is with a worker.
type unsentAnswer struct {
	pop      *Pop // the pop that may send the answer: the newest repetition
	session  uint64
	sessSlot uint32
	subID    uint32
	token    uint64
	leaseMs  int64
	sinceMs  int64
	extendMs int64 // when its leases are extended next
	released bool  // its session has ended
	read     *popRead
}

// popRead is the work of one worker: the answer to a pop, and then those to its repetitions. A client repeats its pop
// for as long as a read hangs, and each repetition would otherwise occupy another worker.
type popRead struct {
	queued []func()
	ended  bool
}

// unsentAnswers protects the leases of unsent answers. Its methods need the lock, unless they say otherwise.
type unsentAnswers struct {
	*Leader
	bySession map[uint64][]*unsentAnswer
	nextMs    int64 // no answer has an earlier extendMs
}

// add protects the leases that w was granted, whose messages read is about to read.
func (ua *unsentAnswers) add(w *Pop, read *popRead) {
	// If a repetition has been answered, the consumer knows of the leases.
	if w.unsent != nil || w.pull.on || w.Status != protocol.OK || w.repeats != 0 ||
		ua.sessions.bySlot[w.sessSlot].id != w.session || w.result.Token <= ua.pops.bySession[w.sessSlot].repeated {
		return
	}
	nowMs := ua.NowMs()
	w.unsent = &unsentAnswer{
		pop: w, session: w.session, sessSlot: w.sessSlot, subID: w.subID, token: w.result.Token,
		leaseMs: w.result.LeaseMs, sinceMs: nowMs, extendMs: nowMs + w.result.LeaseMs/lateShare + 1, read: read,
	}
	ua.bySession[w.session] = append(ua.bySession[w.session], w.unsent)
	ua.nextMs = min(ua.nextMs, w.unsent.extendMs)
}

// queueRead has encode run by the worker that reads for the original of the repeated pop w. If there is none, it
// returns a new read, for which the caller must find a worker.
func (ua *unsentAnswers) queueRead(w *Pop, encode func()) (fresh *popRead) {
	if a := w.unsent; a != nil && !a.read.ended {
		a.read.queued = append(a.read.queued, encode)
		return nil
	}
	fresh = &popRead{queued: []func(){encode}}
	if ua.add(w, fresh); w.unsent != nil {
		w.unsent.read = fresh
	}
	return fresh
}

// work runs what is queued in read until nothing is left. It takes the lock.
func (ua *unsentAnswers) work(read *popRead) {
	var list []func()
	defer func() {
		if len(list) > 0 { // after a panic, the next repetition starts a new read
			ua.Hold(func(*journal.Tx) { read.ended = true })
		}
	}()
	for {
		ua.Hold(func(*journal.Tx) { list, read.queued, read.ended = read.queued, nil, len(read.queued) == 0 })
		if len(list) == 0 {
			return
		}
		for _, encode := range list {
			encode()
		}
	}
}

// handOver lets the repeated pop w take the place of the original, if the original's answer is still unsent.
func (ua *unsentAnswers) handOver(w *Pop) {
	if a := ua.find(w.session, w.repeats); a != nil {
		a.pop, w.unsent = w, a
	}
}

func (ua *unsentAnswers) find(session, token uint64) *unsentAnswer {
	for _, a := range ua.bySession[session] {
		if a.token == token {
			return a
		}
	}
	return nil
}

// isReplaced reports whether a repetition has taken the place of w. Its consumer may hold the leases by now, so w must
// neither deliver nor end them.
func (w *Pop) isReplaced() bool { return w.unsent != nil && w.unsent.pop != w }

// remove ends the protection of the leases of w, unless a repetition has taken its place. It returns their read.
func (ua *unsentAnswers) remove(w *Pop) *popRead {
	a := w.unsent
	if w.unsent = nil; a == nil || a.pop != w {
		return nil
	}
	a.pop = nil
	if rest := slices.DeleteFunc(ua.bySession[a.session], func(x *unsentAnswer) bool { return x == a }); len(rest) > 0 {
		ua.bySession[a.session] = rest
	} else {
		delete(ua.bySession, a.session)
	}
	return a.read
}

// waitsForAll reports whether a session holds no leases other than unsent ones.
func (ua *unsentAnswers) waitsForAll(session uint64, slot uint32) bool {
	n := 0
	for _, a := range ua.bySession[session] {
		ua.State.Leases.EachOf(slot, a.token, func(uint16, uint64, lease.Granted) { n++ })
	}
	return n > 0 && n == int(ua.State.Leases.Held(slot))
}

// extendDue extends the leases of some late answers, and reports whether more are due. Leases may expire only after it
// has returned false.
func (ua *unsentAnswers) extendDue(nowMs int64) (more bool) {
	if nowMs < ua.nextMs {
		return false
	}
	nextMs, entries := int64(math.MaxInt64), 0
	for _, list := range ua.bySession {
		for _, a := range list {
			if a.extendMs <= nowMs {
				if entries >= node.EntriesPerHold {
					return true
				}
				if ua.change(a, codec.ChangeFitted, nowMs+unsentExtensionMs+a.leaseMs) {
					entries += 1 + int(ua.State.Leases.Held(a.sessSlot))
					a.extendMs = nowMs + unsentExtensionMs
				}
			}
			nextMs = min(nextMs, a.extendMs)
		}
	}
	ua.nextMs = nextMs
	return false
}

// sessionEnding releases the unsent leases of a session as unseen.
func (ua *unsentAnswers) sessionEnding(session uint64) {
	for _, a := range ua.bySession[session] {
		ua.change(a, codec.ChangeUnseen, 0)
		a.released = true
	}
	delete(ua.bySession, session)
}

// change applies one change to all leases of an answer, and reports whether the log had room for it.
func (ua *unsentAnswers) change(a *unsentAnswer, kind codec.ChangeKind, atMs int64) bool {
	need := journal.Need{
		Bytes: protocol.MaxPopMessages*changeEntryBytes + node.SmallRecordBytes, Extra: true,
	}
	return ua.TryWrite(need, func(*journal.Tx) {
		rec := ua.leases.beginChange(a.subID, a.session)
		ua.State.Leases.EachOf(a.sessSlot, a.token, func(queue uint16, offset uint64, _ lease.Granted) {
			rec.Entries = append(rec.Entries, codec.ChangeEntry{Queue: queue, Kind: kind, Offset: offset, Token: a.token, AtMs: atMs})
		})
		ua.leases.flushChange(rec)
	})
}

// send prepares the encoded answer in frame for leaving. If it is late, its leases start again. send returns the rows
// that must not be delivered; the caller must then remove them from the pop, and encode it again.
func (ua *unsentAnswers) send(w *Pop, frame []byte) (withdrawn []encoder.Undeliverable) {
	a, res, nowMs := w.unsent, &w.result, ua.NowMs()
	waitedMs := nowMs - a.sinceMs
	if a.pop == w && !a.released && waitedMs <= a.leaseMs/lateShare {
		if len(res.Lengths) > 0 { // a message's own length may be shorter than the wait
			res.StartMs = nowMs
		}
		ua.remove(w)
		return nil
	}
	g, _ := ua.State.Sessions.GroupByID(w.group)
	rules := g.Rules.Of(a.token)
	if a.pop == w && !a.released && rules.MaxTotalMs > 0 && waitedMs > int64(rules.MaxTotalMs)/lateShare {
		// The total time counts from the grant, so only a new grant restores it. The disk may always be this slow, so
		// that is not tried twice in a row.
		again := false
		ua.State.Leases.EachOf(a.sessSlot, a.token, func(_ uint16, _ uint64, got lease.Granted) {
			again = again || got.After == lease.CauseUnseen
		})
		if !again {
			ua.change(a, codec.ChangeUnseen, 0)
		}
	}
	held := make([]lease.Granted, len(res.Rows))
	for i, row := range res.Rows {
		ok := a.pop == w && ua.subs.bySlot[w.sub].id == a.subID
		if ok {
			held[i], ok = ua.State.Leases.Granted(w.sub, row.Queue, row.Offset)
		}
		if !ok || held[i].Token != a.token {
			withdrawn = append(withdrawn, encoder.Undeliverable{Row: row, Why: errWithdrawn})
		}
	}
	if withdrawn != nil {
		return withdrawn
	}
	restarted := ua.change(a, codec.ChangeFitted, nowMs+a.leaseMs)
	if restarted {
		res.StartMs, w.Gate = nowMs, ua.Log.Appended()
	}
	for i, got := range held {
		if restarted {
			got.EndMs = nowMs + a.leaseMs
		}
		putLeaseTerms(frame, i, rules, &got, nowMs)
	}
	ua.stalls.MarkProgress(a.sessSlot, nowMs) // the consumer's time with these leases begins now
	ua.remove(w)
	return nil
}
