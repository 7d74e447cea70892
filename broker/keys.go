package broker

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

const (
	// maxKeyLimits is how many keys of all groups may have limits of their own.
	maxKeyLimits = 100_000
	// keysSlice is how many keys LIST_KEYS looks at in one hold of the section.
	keysSlice = 20_000
	// maxKeysBytes is how long the rows of LIST_KEYS get, so that they fit a frame.
	maxKeysBytes = protocol.MaxFrameBytes - 4096
)

// setKeyLimit gives a key limits of its own, or takes them away.
func (e *section) setKeyLimit(o *op, r *protocol.SetKeyLimitRequest) {
	g, ok := e.State.Sessions.GroupNamed(r.Group)
	own := ok && e.State.Leases.HasOwnLimit(g.ID, r.Key)
	switch {
	case !ok:
		o.refuse(protocol.GroupNotFound, 0, "no group "+r.Group)
	case r.Delete && !own: // done already
		return
	case !r.Delete && g.Rules.Assigned:
		o.refuse(protocol.GroupModeConflict, 0, "the queues of the group are assigned, and are read in order: "+
			"no key can wait while others go on. leasemq group pause stops all of them")
	case !own && e.State.Leases.KeyLimits() >= maxKeyLimits:
		o.refuse(protocol.LimitExceeded, maxKeyLimits, fmt.Sprintf("%d keys have limits of their own", maxKeyLimits))
	case e.log.Version() < 5:
		o.refuse(protocol.StoreFull, 0, oldSegment("a key has a limit"))
	case !e.diskFor(worstSmall, grantReserve):
		o.status, o.why = protocol.StoreFull, e.noSpace("new state", worstSmall, grantReserve)
	}
	if o.status != protocol.OK {
		return
	}
	rec := codec.KeyLimit{Op: codec.OpUpdate, Group: g.ID, Running: r.Running, PerSecond: r.PerSecond, Key: []byte(r.Key)}
	if r.Delete {
		rec.Op = codec.OpDelete
	}
	e.Append(&rec)
}

// waitingKey is a key for which messages wait, and one of them.
type waitingKey struct {
	lease.KeyInfo
	topic uint32
	entry consumequeue.Entry // written, if it lies in memory
}

// listKeys tells which keys have limits of their own, and for which most messages wait. Of others than those the state
// has only hashes, so a worker reads a message of each.
func (e *section) listKeys(o *op, r *protocol.NameRequest) {
	g, ok := e.State.Sessions.GroupNamed(r.Name)
	if !ok {
		o.refuse(protocol.GroupNotFound, 0, "no group "+r.Name)
		return
	}
	names := map[uint64]string{}
	for _, own := range e.State.Leases.OwnLimits(g.ID) {
		names[codec.TagHash(own.Key)] = own.Key
	}
	e.answerReadingWith(o, &e.finds, func() (protocol.Body, error) {
		a := e.keysOf(g.ID, names)
		return &a, nil
	})
}

// keysOf looks at all keys of a group, a slice of them in each hold of the section.
func (e *Engine) keysOf(group uint32, names map[uint64]string) (a protocol.ListKeysAnswer) {
	var own, others []waitingKey
	byWaiting := func(x, y waitingKey) int { return cmp.Compare(y.Waiting, x.Waiting) }
	var rest rest
	for from := uint32(1); from != 0 && e.ctx.Err() == nil; {
		held := func() time.Duration {
			sec := e.enter()
			defer sec.leave()
			began := time.Now()
			from = sec.State.Leases.EachKey(group, from, keysSlice, func(k *lease.KeyInfo) {
				if _, named := names[k.Hash]; named {
					own = append(own, waitingKey{KeyInfo: *k})
				} else if k.Waiting > 0 {
					others = append(others, waitingKey{KeyInfo: *k})
				}
			})
			slices.SortFunc(others, byWaiting)
			others = others[:min(len(others), protocol.MaxListedKeys)]
			if from == 0 {
				for i := range others {
					sec.findOne(&others[i])
				}
			}
			return time.Since(began)
		}()
		if from != 0 {
			rest.take(held, e.sleep)
		}
	}
	busy := map[uint64]bool{}
	for i := range own {
		busy[own[i].Hash] = true
	}
	for hash := range names {
		if !busy[hash] {
			own = append(own, waitingKey{KeyInfo: lease.KeyInfo{Hash: hash}})
		}
	}
	sec := e.enter()
	for i := range own {
		own[i].Limit = sec.State.Leases.LimitOf(group, own[i].Hash)
	}
	sec.leave()
	list := append(own, others...)
	slices.SortStableFunc(list, byWaiting)
	bytes := 0
	for i := range list {
		if bytes > maxKeysBytes-protocol.MaxFieldBytes {
			break
		}
		k := &list[i]
		name, isOwn := names[k.Hash]
		if !isOwn {
			if name, isOwn = e.readKey(k), false; name == "" {
				continue // it went meanwhile
			}
		}
		a.Rows = append(a.Rows, protocol.KeyRow{
			Running: k.Running, Waiting: k.Waiting, Own: isOwn, MostAtOnce: k.Limit.Running, PerSecond: k.Limit.PerSecond, Key: name,
		})
		bytes += 32 + len(name)
	}
	return a
}

// findOne finds where a message of a key lies. Its topic or group may have gone since the key was seen.
func (e *section) findOne(k *waitingKey) {
	sub, ok := e.State.Leases.SlotOf(k.Sub)
	if !ok {
		return
	}
	topic := e.State.Leases.At(sub).Topic
	if q, ok := e.State.Topics.QueueSlot(topic, k.Queue); ok && k.Offset < e.State.Topics.Queue(q).Next {
		k.topic = topic
		k.entry, _ = e.entryOf(q, k.Offset)
	}
}

// readKey reads the order key of that message.
func (e *Engine) readKey(k *waitingKey) string {
	if k.topic == 0 {
		return ""
	}
	if !k.entry.Written() {
		var one [1]consumequeue.Entry
		if n, err := e.index.Read(k.topic, k.Queue, k.Offset, one[:]); err != nil || n == 0 {
			return ""
		}
		k.entry = one[0]
	}
	if int64(k.entry.Size) > e.log.Recovery().SegmentBytes || !e.sound(k.entry) {
		return ""
	}
	record := make([]byte, k.entry.Size)
	if e.log.ReadAt(record, k.entry.Position) != nil {
		return ""
	}
	h, _, payload, err := codec.ReadRecord(record)
	var v codec.View
	if err != nil || h.Position != k.entry.Position || v.Parse(payload) != nil {
		return ""
	}
	return string(v.OrderKey)
}
