package lease

import (
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/outcomes"
)

// lockstep applies the same valid and invalid records to two tables. One receives them directly, with ticks in between,
// like a running broker. The other decodes them from bytes and gets no ticks, like a recovering broker.
type lockstep struct {
	r        *rand.Rand
	live     *Table
	replay   *Table
	nowMs    int64
	epoch    uint32
	position uint64
	last     string // latest violation of the live table
	lastToo  string // latest violation of the replayed table
}

func newLockstep(r *rand.Rand) *lockstep {
	l := &lockstep{r: r, live: New(), replay: New(), nowMs: 1}
	l.live.OnViolation = func(what string) { l.last = what }
	l.replay.OnViolation = func(what string) { l.lastToo = what }
	return l
}

const (
	lockstepHolders = 4
	lockstepTopics  = 3
)

func (l *lockstep) one(n int) bool { return l.r.IntN(n) == 0 }

// sub returns a random subscription id, usually one that exists.
func (l *lockstep) sub() uint32 {
	if slots := l.live.Subs.All(); len(slots) > 0 && !l.one(30) {
		return l.live.At(slots[l.r.IntN(len(slots))]).ID
	}
	return l.r.Uint32N(l.live.Subs.NextID() + 2)
}

// entry returns a random message of a subscription and a token. Usually the message is in the given state and the token
// is its latest.
func (l *lockstep) entry(sub uint32, in state) (queue uint16, offset, token uint64) {
	queue, offset = uint16(l.r.IntN(3)), uint64(l.r.IntN(40))
	slot, ok := l.live.Subs.SlotOf(sub)
	if ok && l.live.Queues(slot) > 0 && !l.one(25) {
		queue = uint16(l.r.IntN(l.live.Queues(slot)))
		c := l.live.cursors.At(l.live.queues[slot][queue])
		skip := l.r.IntN(12)
		l.live.index.Walk(&c.entries, func(at uint64, i uint32) bool {
			if e := l.live.entries.At(i); e.state == in {
				offset, token = at, e.token
				skip--
			}
			return skip >= 0
		})
		if in == finished && !l.one(3) && skip >= 0 {
			for m := range l.live.Endings.Of(slot) {
				queue, offset, token = l.live.cursors.At(m.Cursor()).queue, m.Offset, m.Token
				if skip--; skip < 0 {
					break
				}
			}
		}
	}
	if l.one(25) {
		token = l.token()
	}
	return queue, offset, token
}

// unknown returns a message that the cursor has not passed, for the receipt of a lost grant.
func (l *lockstep) unknown(sub uint32) (queue uint16, offset, token uint64) {
	queue, offset, _ = l.entry(sub, requeued)
	if slot, ok := l.live.Subs.SlotOf(sub); ok && int(queue) < l.live.Queues(slot) && !l.one(4) {
		offset = l.live.Position(slot, queue).Next + uint64(l.r.IntN(4))
	}
	return queue, offset, l.token()
}

// anyState returns a random state, most often leased.
func (l *lockstep) anyState() state {
	return []state{leased, leased, leased, leased, leased, leased, requeued, finished, dead}[l.r.IntN(9)]
}

// token returns a token that was issued, or could have been issued, before a crash.
func (l *lockstep) token() uint64 {
	epoch, number := l.r.Uint32N(l.epoch+2), l.r.Uint32N(20)
	if n := len(l.live.Epochs.spans); n > 0 && !l.one(10) {
		span := l.live.Epochs.spans[max(n-1-l.r.IntN(4), 0)]
		epoch, number = span.epoch, span.number+l.r.Uint32N(10)
	}
	return uint64(epoch)<<32 | uint64(number)
}

// atMs returns a random time at which a message is ready again, or sometimes the value for a dead letter.
func (l *lockstep) atMs() int64 {
	if l.one(8) {
		return codec.DeadAtMs
	}
	return l.nowMs + l.r.Int64N(20_000) - 1000
}

func (l *lockstep) grant() *codec.Grant {
	_, number := l.live.Epochs.Number()
	g := &codec.Grant{Sub: l.sub(), Number: number + 1, DeadlineMs: l.atMs()}
	if l.one(30) {
		g.Number += l.r.Uint32N(3) - 1
	}
	slot, ok := l.live.Subs.SlotOf(g.Sub)
	passed := map[uint16]uint64{}
	for range 1 + l.r.IntN(3) {
		run := codec.GrantRun{Queue: uint16(l.r.IntN(3)), Kind: codec.RunKind(l.r.IntN(3)), Count: uint32(l.r.IntN(5))}
		if ok && l.live.Queues(slot) > 0 && !l.one(40) {
			run.Queue = uint16(l.r.IntN(l.live.Queues(slot)))
			l.aim(&run, slot, passed)
		}
		if l.one(60) {
			run.Kind = codec.RunKind(l.r.IntN(256))
		}
		if l.one(40) {
			run.Offset += uint64(l.r.IntN(5)) - 2
		}
		g.Runs = append(g.Runs, run)
	}
	return g
}

// aim adjusts run, whose queue exists, so that it is usually valid after the preceding runs.
func (l *lockstep) aim(run *codec.GrantRun, slot uint32, passed map[uint16]uint64) {
	next := l.live.Position(slot, run.Queue).Next + passed[run.Queue]
	if run.Kind == codec.RunAgain {
		if l.one(8) {
			run.Kind = codec.RunFiltered
		}
		run.Count = 0
		l.live.EachReady(slot, run.Queue, func(offset uint64) bool {
			run.Offset, run.Count = offset, 1
			return l.one(2)
		})
		l.live.EachUnseen(slot, run.Queue, func(offset uint64, _ bool) bool {
			run.Offset, run.Count = offset, 1
			return l.one(2)
		})
		return
	}
	run.Offset = next
	if l.live.Known(slot, run.Queue, next) {
		run.Kind, run.Count = codec.RunKnown, 1
	} else if !l.one(10) {
		for n := range run.Count {
			if l.live.Known(slot, run.Queue, next+uint64(n)) {
				run.Count = n
				break
			}
		}
	}
	passed[run.Queue] += uint64(run.Count)
}

func (l *lockstep) settle() *codec.Settle {
	s := &codec.Settle{Sub: l.sub()}
	for range 1 + l.r.IntN(3) {
		run := codec.SettleRun{Count: 1, Lost: l.one(5)}
		run.Queue, run.Offset, run.Token = l.entry(s.Sub, l.anyState())
		if run.Lost {
			run.Queue, run.Offset, run.Token = l.unknown(s.Sub)
		}
		if l.one(6) {
			run.Count = uint32(l.r.IntN(4))
		}
		s.Runs = append(s.Runs, run)
	}
	return s
}

func (l *lockstep) change() (*codec.Change, uint32) {
	c := &codec.Change{Sub: l.sub()}
	by := uint32(1 + l.r.IntN(lockstepHolders))
	for range 1 + l.r.IntN(2) {
		x := codec.ChangeEntry{Kind: codec.ChangeKind(l.r.IntN(12)), Lost: l.one(5), Ordinal: 1, AtMs: l.atMs()}
		x.Queue, x.Offset, x.Token = l.entry(c.Sub, l.anyState())
		if x.Lost {
			x.Queue, x.Offset, x.Token = l.unknown(c.Sub)
		} else if slot, ok := l.live.Subs.SlotOf(c.Sub); ok {
			if e := l.live.find(slot, x.Queue, x.Offset); e != nil {
				x.Ordinal = uint32(e.ordinal) + 1
				switch {
				case len(c.Entries) == 0 && !l.one(10):
					by = max(e.holder, 1)
				case by != e.holder && !l.one(5):
					continue
				}
				if at := l.atMs(); (x.Kind == codec.ChangeRenewed || x.Kind == codec.ChangeExtended) && !l.one(5) {
					x.AtMs = max(at, e.atMs+1)
				} else if x.Kind == codec.ChangeShortened && !l.one(5) {
					x.AtMs = min(at, e.atMs)
				}
			}
		}
		if l.one(20) {
			x.Ordinal = l.r.Uint32() >> l.r.IntN(32)
		}
		if l.one(40) {
			x.Kind = codec.ChangeKind(l.r.IntN(256))
		}
		c.Entries = append(c.Entries, x)
	}
	return c, by
}

func (l *lockstep) releases() (list []codec.ReleaseEntry) {
	for range l.r.IntN(4) {
		x := codec.ReleaseEntry{Sub: l.sub(), AtMs: l.atMs()}
		x.Queue, x.Offset, x.Token = l.entry(x.Sub, l.anyState())
		list = append(list, x)
	}
	return list
}

func (l *lockstep) end() (*codec.SessionEnd, uint32) {
	by := uint32(1 + l.r.IntN(lockstepHolders))
	end := &codec.SessionEnd{Cause: []codec.EndCause{codec.EndExpired, codec.EndFenced, codec.EndLeft}[l.r.IntN(3)]}
	l.live.HeldBy(by, func(sub uint32, queue uint16, offset, token uint64, _, _ uint8) {
		if !l.one(30) {
			end.Releases = append(end.Releases, codec.ReleaseEntry{Sub: sub, Queue: queue, Offset: offset, Token: token, AtMs: l.atMs()})
		}
	})
	if l.one(10) {
		end.Releases = append(end.Releases, l.releases()...)
	}
	return end, by
}

// held returns random messages of a subscription, usually in one of the given states.
func (l *lockstep) held(sub uint32, in ...state) (list []codec.HeldMessage) {
	for range 1 + l.r.IntN(3) {
		var m codec.HeldMessage
		if m.Queue, m.Offset, m.Token = l.entry(sub, in[l.r.IntN(len(in))]); l.one(8) {
			m.Queue, m.Offset, _ = l.unknown(sub)
			m.Token = 0
		}
		list = append(list, m)
	}
	return list
}

// note returns a random record that refers to existing messages.
func (l *lockstep) note() encoder {
	sub := l.sub()
	m := l.held(sub, leased, requeued, dead)[0]
	before := Note{}
	if slot, ok := l.live.Subs.SlotOf(sub); ok {
		before = l.live.NoteAt(slot, m.Queue, m.Offset)
	}
	if l.one(20) {
		before.Newest += 64
	}
	switch l.r.IntN(4) {
	case 0:
		return &codec.Checkpoint{Sub: sub, Queue: m.Queue, Offset: m.Offset, Token: m.Token, Data: make([]byte, l.r.IntN(3))}
	case 1:
		return &codec.History{
			Sub: sub, Queue: m.Queue, Offset: m.Offset, Newest: before.Newest, CheckpointAt: before.Checkpoint,
			Checkpoint: make([]byte, l.r.IntN(2)), Attempts: make([]codec.Attempt, l.r.IntN(2)),
		}
	}
	return &codec.Attempts{Print: l.r.Uint64(), Messages: []codec.Attempted{
		{Sub: sub, Queue: m.Queue, Offset: m.Offset, Token: m.Token, Before: before.Newest},
	}}
}

// reset returns a reset of some queues to offsets near their cursors.
func (l *lockstep) reset() *codec.Reset {
	r := &codec.Reset{Sub: l.sub(), DropDead: l.one(3), KeepCancelled: l.one(2)}
	slot, ok := l.live.Subs.SlotOf(r.Sub)
	for q := range uint16(3) {
		if l.one(3) {
			continue
		}
		next := uint64(l.r.IntN(40))
		if ok && int(q) < l.live.Queues(slot) && !l.one(4) {
			next = max(l.live.Position(slot, q).Next+uint64(l.r.IntN(20)), 12) - 12
		}
		r.Queues = append(r.Queues, codec.NewStart{Queue: q, Next: next})
	}
	return r
}

// next returns a random record and the slot of the session that it names.
func (l *lockstep) next() (encoder, uint32) {
	by := uint32(1 + l.r.IntN(lockstepHolders))
	switch op := l.r.IntN(1000); {
	case op < 20:
		l.epoch += l.r.Uint32N(3)
		return nil, 0
	case op < 36:
		sub := &codec.Subscribe{Sub: l.live.Subs.NextID(), Group: 1 + l.r.Uint32N(3), Topic: 1 + l.r.Uint32N(lockstepTopics)}
		if l.one(10) {
			sub.Sub += l.r.Uint32N(3) - 1
		}
		for range 1 + l.r.IntN(3) {
			sub.Starts = append(sub.Starts, uint64(l.r.IntN(3))*(1<<30))
		}
		return sub, 0
	case op < 38:
		return l.reset(), 0
	case op < 39:
		return &codec.Filter{Sub: l.sub(), Filter: make([]uint64, l.r.IntN(3))}, 0
	case op < 43:
		return grown{1 + l.r.Uint32N(lockstepTopics), l.r.IntN(5)}, 0
	case op < 50:
		if l.one(2) {
			return dropped{group: 1 + l.r.Uint32N(3)}, 0
		}
		return dropped{topic: 1 + l.r.Uint32N(lockstepTopics)}, 0
	case op < 380:
		return l.grant(), by
	case op < 400:
		g := l.grant()
		return &codec.Keep{Sub: g.Sub, Runs: g.Runs}, 0
	case op < 650:
		return l.settle(), 0
	case op < 900:
		return l.change()
	case op < 920:
		return &codec.Expire{Entries: l.releases()}, 0
	case op < 930:
		return l.end()
	case op < 960:
		return l.note(), 0
	case op < 970:
		sub := l.sub()
		return &codec.Retry{Sub: sub, Messages: l.held(sub, dead)}, 0
	case op < 975:
		sub := l.sub()
		return &codec.Published{Sub: sub, Messages: l.held(sub, dead)}, 0
	case op < 985:
		sub := l.sub()
		return &codec.Discard{Sub: sub, Messages: l.held(sub, leased, requeued, dead, dead)}, 0
	default:
		u := &codec.Unreadable{Sub: l.sub()}
		u.Queue, u.Offset, u.Token = l.entry(u.Sub, leased)
		return u, 0
	}
}

func (l *lockstep) apply(body encoder, by uint32) {
	r := record{body: body, epoch: l.epoch, position: l.position, stampMs: l.nowMs, holder: by}
	if body != nil {
		r.bytes = body.Append(nil)
	}
	l.position += 64
	r.apply(l.live, body)
	r.apply(l.replay, r.decoded())
}

// tick advances the clock, and the timers of the live table only.
func (l *lockstep) tick() {
	l.nowMs += l.r.Int64N(1 << l.r.IntN(11))
	if l.one(400) {
		l.nowMs += outcomes.TombstoneLifeMs
	}
	if l.one(3) {
		return
	}
	proposals, _ := l.live.Advance(l.nowMs, 1+l.r.IntN(20), nil)
	if len(proposals) > 0 && !l.one(10) {
		l.apply(&codec.Expire{Entries: proposals}, 0)
	}
}

func (l *lockstep) compare() error {
	if a, b := l.live.Violations(), l.replay.Violations(); a != b {
		return fmt.Errorf("%d violations, the last %q, and %d, the last %q", a, l.last, b, l.lastToo)
	}
	if err := auditAll(l.live); err != nil {
		return fmt.Errorf("live: %w", err)
	}
	if err := auditAll(l.replay); err != nil {
		return fmt.Errorf("replay: %w", err)
	}
	if l.live.Hash(bySlot) != l.replay.Hash(bySlot) {
		return fmt.Errorf("the hashes differ; the last violation was %q", l.last)
	}
	return l.compareSnapshot()
}

// compareSnapshot checks that loading a snapshot reproduces the state.
func (l *lockstep) compareSnapshot() error {
	if !l.one(10) {
		return nil
	}
	v := l.live.Freeze()
	defer l.live.Thaw()
	loaded := New()
	loaded.Endings.Max = l.live.Endings.Max
	load := loaded.Load(v.NextSub, func(session uint64) (uint32, bool) { return uint32(session), true })
	if err := errors.Join(v.EpochRows(load.Row), v.Rows(bySlot, load.Row), load.Finish()); err != nil {
		return fmt.Errorf("snapshot: %w", err)
	}
	if err := auditAll(loaded); err != nil {
		return fmt.Errorf("snapshot: %w", err)
	}
	if l.live.Hash(bySlot) != loaded.Hash(bySlot) {
		return errors.New("the hash of a snapshot differs")
	}
	return nil
}

// every is the number of records between two comparisons. Set it to 1 to find the record that causes a failure.
var every = flag.Int("every", 8, "records between two comparisons of the lockstep test")

// TestLockstep checks that both tables stay equal and consistent under any records. Both must count an invalid record,
// and it must leave no trace.
func TestLockstep(t *testing.T) {
	r := newRand(t)
	rounds := 10
	if testing.Short() {
		rounds = 5
	}
	var records, violations uint64
	for round := range rounds {
		l := newLockstep(r)
		if round%2 == 0 { // otherwise the tombstones never reach their limit
			l.live.Endings.Max = 1 + r.IntN(20)
			l.replay.Endings.Max = l.live.Endings.Max
		}
		for step := range 1500 {
			l.tick()
			before := l.live.Violations()
			body, by := l.next()
			l.apply(body, by)
			records++
			violations += l.live.Violations() - before
			if step%*every != 0 {
				continue
			}
			if err := l.compare(); err != nil {
				t.Fatalf("round %d step %d, after %T %+v: %v", round, step, body, body, err)
			}
		}
	}
	t.Logf("%d records, %d violations", records, violations)
}
