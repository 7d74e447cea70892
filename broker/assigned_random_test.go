package broker

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/protocol"
)

// Random histories of an assigned group: consumers come, leave, die, stand still, lose their connections, and do not
// always give up what they are asked for; the broker is killed. Each consumer believes to own what it was told, for as
// long as a client may: until it is told otherwise, or, by its own clock, until its session or the time to move may be
// over.
//
//   - No two consumers ever believe to own one queue.
//   - While one consumer lives, no queue belongs to one that does not for longer than 4/3 of the session timeout plus a
//     second, counted from the start of the broker; when nothing happens, nobody has two queues more than another.
//   - Who beats in time keeps his session. Versions, claims and committed offsets only grow.
func TestAssignedHistories(t *testing.T) {
	t.Parallel()
	seed := cmp.Or(*seedFlag, testsize.Seed())
	for i := range testsize.Choose(1, 6, 15) {
		h := &sharedHistory{rnd: rand.New(rand.NewPCG(seed+uint64(i), 7)), seed: seed + uint64(i), claims: map[uint16]uint64{}, committed: map[uint16]uint64{}, orphaned: map[uint16]orphan{}}
		h.run(t)
		if *seedFlag != 0 || t.Failed() {
			return
		}
	}
}

const (
	sharedTimeout = 3 * time.Second
	sharedMove    = 2 * time.Second
	// sharedMargin is how much earlier than the broker a client takes its session to be over.
	sharedMargin = sharedTimeout / 10
)

type sharedHistory struct {
	*rig
	rnd       *rand.Rand
	seed      uint64
	clients   []*sharer
	queues    int
	version   uint64
	claims    map[uint16]uint64
	committed map[uint16]uint64
	orphaned  map[uint16]orphan // queues that no consumer who lives has
	said      []string
}

type orphan struct {
	owner uint64 // session, as the broker has it
	since time.Duration
}

// sharer is a consumer, played by the test.
type sharer struct {
	name    string
	c       *conn
	session uint64
	beatAt  time.Duration // its newest heartbeat that was answered, when it was sent
	still   time.Duration // until then its process stands still
	dead    bool
	slow    bool // it gives nothing up
	owns    map[uint16]ownedUntil
}

type ownedUntil struct {
	claim uint64
	until time.Duration // 0: it stays
}

func (h *sharedHistory) fail(format string, args ...any) {
	h.t.Helper()
	h.t.Fatalf("seed %d: %s\nwhat had happened:\n%s", h.seed, fmt.Sprintf(format, args...), h.said)
}

func (h *sharedHistory) say(format string, args ...any) {
	h.said = append(h.said, fmt.Sprintf("%v "+format+"\n", append([]any{h.now()}, args...)...))
	h.said = h.said[max(0, len(h.said)-40):]
}

func (h *sharedHistory) now() time.Duration { return h.clock.mono }

func (h *sharedHistory) run(t *testing.T) {
	h.rig = newRig(t, func(o *Options) { o.Internal.Seed = h.seed })
	h.queues = 1 + h.rnd.IntN(9)
	c := h.assigned(h.queues, protocol.GroupRules{
		HeartbeatMs: 1000, SessionTimeoutMs: uint32(sharedTimeout.Milliseconds()), MoveMs: uint32(sharedMove.Milliseconds()),
	})
	for q := range h.queues {
		c.sendTo(uint16(q), "a", "b", "c", "d", "e", "f", "g", "h")
	}
	for range 400 {
		h.step()
		h.pass(time.Duration(h.rnd.IntN(5)) * 100 * time.Millisecond)
	}
	for _, x := range h.clients { // in the end everybody does what is asked
		x.slow, x.still = false, 0
	}
	h.pass(2*sharedTimeout + 2*sharedMove)
	least, most := h.queues, 0
	for _, x := range h.clients {
		if !x.dead {
			least, most = min(least, len(x.owns)), max(most, len(x.owns))
		}
	}
	if most > least+1 {
		h.fail("consumers have between %d and %d of %d queues", least, most, h.queues)
	}
}

func (h *sharedHistory) step() {
	if len(h.clients) == 0 || len(h.clients) < 7 && h.rnd.IntN(12) == 0 {
		x := &sharer{name: fmt.Sprint("c", h.rnd.IntN(9)), slow: h.rnd.IntN(3) == 0}
		h.say("%s comes", x.name)
		h.connect(x)
		h.register(x)
		h.clients = append(h.clients, x)
		return
	}
	x := h.clients[h.rnd.IntN(len(h.clients))]
	if x.dead || x.still > h.now() {
		return
	}
	switch h.rnd.IntN(60) {
	case 0:
		h.say("%s leaves", x.name)
		x.owns, x.dead = nil, true
		x.c.call(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: x.session})
	case 1:
		h.say("%s dies", x.name)
		x.owns, x.dead = nil, true
	case 2, 3:
		x.still = h.now() + time.Duration(h.rnd.IntN(6000))*time.Millisecond
		h.say("%s stands still until %v", x.name, x.still)
	case 4, 5:
		h.say("%s loses its connection", x.name)
		h.loop.Close(x.c)
		h.connect(x)
	case 6:
		h.say("the broker is killed")
		h.restart()
		clear(h.orphaned)
		for _, x := range h.clients {
			h.connect(x)
		}
	case 7, 8, 9, 10, 11, 12:
		h.work(x)
	}
}

func (h *sharedHistory) connect(x *sharer) {
	x.c = h.dial()
	x.c.hello(protocol.Features)
}

func (h *sharedHistory) register(x *sharer) {
	sentAt := h.now()
	for _, other := range h.clients { // it is fenced, and told so with the next thing that it asks
		if other != x && other.name == x.name && !other.dead {
			other.owns, other.dead = nil, true
		}
	}
	x.session, x.beatAt, x.owns = x.c.register("g", x.name).Session, sentAt, nil
	h.look(x)
}

// look asks for the share of a consumer, and gives up what is asked for.
func (h *sharedHistory) look(x *sharer) {
	a := x.c.join(x.session)
	if a.GroupVersion < h.version {
		h.fail("version %d after %d", a.GroupVersion, h.version)
	}
	h.version = a.GroupVersion
	x.owns = map[uint16]ownedUntil{}
	var up []protocol.ClaimedQueue
	for _, q := range a.Own {
		if q.Claim < h.claims[q.Queue] || q.Offset != h.committed[q.Queue] {
			h.fail("%s has queue %d by claim %x at offset %d, after claim %x and offset %d", x.name, q.Queue, q.Claim, q.Offset, h.claims[q.Queue], h.committed[q.Queue])
		}
		h.claims[q.Queue] = q.Claim
		if q.MoveMs > 0 && !x.slow {
			up = append(up, protocol.ClaimedQueue{Queue: q.Queue, Claim: q.Claim})
			continue
		}
		x.owns[q.Queue] = ownedUntil{claim: q.Claim}
		if q.MoveMs > 0 {
			x.owns[q.Queue] = ownedUntil{q.Claim, h.now() + time.Duration(q.MoveMs)*time.Millisecond}
		}
	}
	if len(up) > 0 {
		x.c.ok(protocol.OpGiveUpQueues, 0, &protocol.GiveUpQueuesRequest{Session: x.session, Topic: "jobs", Queues: up}, nil)
	}
}

// work commits something, of a queue that the consumer has, or had.
func (h *sharedHistory) work(x *sharer) {
	q := uint16(h.rnd.IntN(h.queues))
	own, owns := x.owns[q]
	if !owns {
		own.claim = h.claims[q]
	}
	to := min(h.committed[q]+uint64(h.rnd.IntN(2)), 8)
	res := x.c.commitTo(x.session, protocol.QueueOffset{Queue: q, Claim: own.claim, Offset: to})[0]
	switch {
	case owns && res.Status != protocol.OK, !owns && res.Status == protocol.OK && !h.has(x, q):
		h.fail("%s commits offset %d of queue %d, and has it: %t: %+v", x.name, to, q, owns, res)
	case res.Status == protocol.OK:
		h.committed[q] = to
	}
}

// has tells whether the broker takes the consumer for the owner of a queue.
func (h *sharedHistory) has(x *sharer, queue uint16) bool {
	return h.offsets().Queues[queue].Session == x.session
}

func (h *sharedHistory) offsets() (a protocol.QueryOffsetAnswer) {
	h.dial().ok(protocol.OpQueryOffset, 0, &protocol.QueryOffsetRequest{Group: "g", Topic: "jobs"}, &a)
	return a
}

// pass lets time go by. Consumers beat each second, and look at their share when they are told.
func (h *sharedHistory) pass(d time.Duration) {
	for end := h.now() + d; h.now() < end; {
		h.advance(100 * time.Millisecond)
		for _, x := range h.clients {
			if x.dead || x.still > h.now() {
				continue
			}
			h.live(x)
		}
		h.check()
	}
}

// live is what a consumer does by itself.
func (h *sharedHistory) live(x *sharer) {
	if h.now() >= x.beatAt+sharedTimeout-sharedMargin {
		x.owns = nil // by its own clock it may be over
	}
	for q, own := range x.owns {
		if own.until != 0 && h.now() >= own.until-100*time.Millisecond {
			delete(x.owns, q)
		}
	}
	x.c.read()
	told := len(x.c.pushes) > 0
	x.c.pushes = nil
	if h.now()-x.beatAt < time.Second && !told {
		return
	}
	sentAt := h.now()
	a := x.c.call(protocol.OpHeartbeat, 0, &protocol.HeartbeatRequest{Session: x.session})
	switch a.Status {
	case protocol.OK:
		x.beatAt = sentAt
		h.look(x)
	case protocol.SessionNotFound:
		if sentAt-x.beatAt < sharedTimeout {
			h.fail("%s has lost its session %v after its newest heartbeat", x.name, sentAt-x.beatAt)
		}
		h.say("%s comes back", x.name)
		h.register(x)
	default:
		h.fail("heartbeat of %s: %s", x.name, a.Status)
	}
}

// check looks whether two consumers believe to have a queue, and whether one is without an owner that lives for too
// long.
func (h *sharedHistory) check() {
	owner, anybody := map[uint16]string{}, false
	for _, x := range h.clients {
		awake := !x.dead && x.still <= h.now()
		anybody = anybody || awake
		for q := range x.owns {
			if !awake {
				continue // it does nothing, and looks at its clock before it goes on
			}
			if other, taken := owner[q]; taken {
				h.fail("%s and %s have queue %d", other, x.name, q)
			}
			owner[q] = x.name
		}
	}
	if len(owner) == h.queues || !anybody {
		clear(h.orphaned)
		return
	}
	for i, x := range h.offsets().Queues {
		q := uint16(i)
		if _, owned := owner[q]; owned {
			delete(h.orphaned, q)
		} else if known, ok := h.orphaned[q]; !ok || known.owner != x.Session {
			h.orphaned[q] = orphan{x.Session, h.now()}
		} else if lasts := h.now() - known.since; lasts > sharedTimeout*4/3+time.Second {
			h.fail("nobody who lives has queue %d for %v", q, lasts)
		}
	}
}

// The owner of assigned queues reads and commits while messages become visible late, others are cancelled, old log is
// removed, and the broker is killed. It gets every message.
func TestAssignedQueuesSkipNothing(t *testing.T) {
	t.Parallel()
	seed := cmp.Or(*seedFlag, testsize.Seed())
	for i := range testsize.Choose(1, 2, 8) {
		h := &queueOwner{seed: seed + uint64(i), rnd: rand.New(rand.NewPCG(seed+uint64(i), 9)), seen: map[string]bool{}, next: map[uint16]uint64{}}
		h.run(t)
		if *seedFlag != 0 || t.Failed() {
			return
		}
	}
}

// queueOwner is that owner.
type queueOwner struct {
	*rig
	c       *conn
	seed    uint64
	rnd     *rand.Rand
	session uint64
	own     []protocol.OwnedQueue
	next    map[uint16]uint64 // where it reads on
	sent    int
	seen    map[string]bool // or cancelled
}

func (h *queueOwner) run(t *testing.T) {
	h.rig = newRig(t, func(o *Options) { o.SegmentBytes, o.Retention.Age, o.Internal.Seed = 64<<10, time.Second, h.seed })
	h.c = h.assigned(2, protocol.GroupRules{SessionTimeoutMs: 300_000})
	h.register()
	for range 200 {
		h.step()
	}
	h.beatFor(h.c, h.session, 130*time.Second)
	for idle := 0; idle < 4; idle++ {
		for _, q := range h.own {
			if h.read(q, true) {
				idle = 0
			}
		}
		h.commit()
	}
	for i := range h.sent {
		if name := fmt.Sprint("m", i); !h.seen[name] {
			t.Errorf("seed %d: %s of %d never came", h.seed, name, h.sent)
		}
	}
}

func (h *queueOwner) register() {
	h.session = h.c.register("g", "a").Session
	h.join()
}

func (h *queueOwner) join() {
	h.own = h.c.join(h.session).Own
	for _, q := range h.own {
		h.next[q.Queue] = q.Offset
	}
}

func (h *queueOwner) step() {
	switch h.rnd.IntN(12) {
	case 0, 1, 2:
		for range 1 + h.rnd.IntN(10) {
			h.send()
		}
		h.commit()
	case 3, 4, 5:
		h.fill(h.c, "busy", 2)
	case 6, 7:
		h.review(h.c, h.session)
	case 8:
		h.restart()
		h.c = h.dial()
		if h.rnd.IntN(2) == 0 {
			h.join() // else it goes on where it was
		}
	case 9:
		h.c.ok(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: h.session}, nil)
		h.register()
	default:
		h.read(h.own[h.rnd.IntN(len(h.own))], h.rnd.IntN(3) > 0)
	}
}

func (h *queueOwner) send() {
	name := fmt.Sprint("m", h.sent)
	body := name + strings.Repeat(".", h.rnd.IntN(3000))
	h.sent++
	if h.rnd.IntN(2) == 0 {
		h.c.send("jobs", after(time.Duration(h.rnd.IntN(120_000))*time.Millisecond, body))
		return
	}
	sent := h.c.send("jobs", codec.Message{Body: []byte(body)})
	if h.rnd.IntN(10) == 0 {
		h.commit()
		h.c.ok(protocol.OpCancel, 0, &protocol.CancelRequest{MessageID: sent[0].MessageID}, nil)
		h.seen[name] = true
	}
}

// read reads on in a queue, and commits that or leaves it open. It tells whether there was anything.
func (h *queueOwner) read(q protocol.OwnedQueue, commit bool) bool {
	pull := pullOf(h.session, q)
	pull.Offset, pull.Max = h.next[q.Queue], uint16(1+h.rnd.IntN(20))
	got := h.c.call(protocol.OpPull, 0, pull)
	if got.Status == protocol.NotOwner { // a message was cancelled that it had come to
		h.join()
		return true
	}
	a, bodies := h.c.pulled(got)
	for _, b := range bodies {
		h.seen[strings.TrimRight(b, ".")] = true
	}
	h.next[q.Queue] = a.Next
	if commit {
		if res := h.c.commitTo(h.session, protocol.QueueOffset{Queue: q.Queue, Claim: q.Claim, Offset: a.Next}); res[0].Status != protocol.OK {
			h.t.Fatalf("seed %d: commit: %+v", h.seed, res)
		}
	}
	return a.Next > pull.Offset
}
