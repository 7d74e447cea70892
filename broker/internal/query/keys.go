package query

import (
	"cmp"
	"slices"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/state/access"
	"github.com/leasemq/leasemq/internal/state/bookings"
	"github.com/leasemq/leasemq/internal/state/keytable"
	"github.com/leasemq/leasemq/protocol"
)

const (
	// keysSlice is how many keys LIST_KEYS scans in one hold of the lock.
	keysSlice = 20_000
	// maxKeysBytes bounds the rows of LIST_KEYS, so that they fit a frame.
	maxKeysBytes = protocol.MaxFrameBytes - 4096
	// keyRowBytes bounds what one row adds to that answer, apart from its key.
	keyRowBytes = 57
)

// waitingKey is a key with blocked messages, and the location of one of them.
type waitingKey struct {
	keytable.KeyInfo
	topic  uint32
	entry  consumequeue.Entry // zero unless the index had it in memory
	hidden bool               // the user may not see the topic

	override protocol.KeyOverride // zero unless the key has a limit of its own, a pause or a budget
}

// listKeys answers with the keys that have their own limits and those with the most blocked messages. The state has
// only hashes of the latter, so a worker reads one message of each.
func (qs *Queries) listKeys(o *request.Request, r *protocol.NameRequest) {
	g, ok := qs.Group(o, r.Name)
	if !ok {
		return
	}
	names := map[uint64]string{}
	for _, own := range qs.State.Leases.Keys.OwnLimits(g.ID) {
		names[codec.TagHash(own.Key)] = own.Key
	}
	if len(names) == 0 && !qs.hasWaitingKeys(g.ID) { // keysOf would scan the keys of all other groups
		o.Reply(new(protocol.ListKeysAnswer))
		return
	}
	user, version := o.User, o.Version
	o.Lookup(&qs.FindWorkers, func() (protocol.Body, error) {
		a := qs.keysOf(g.ID, names, user)
		needsOverrides := slices.ContainsFunc(a.Rows, func(k protocol.KeyRow) bool { return k.Own }) ||
			slices.ContainsFunc(a.Overrides, func(k protocol.KeyOverride) bool { return k.Budget != 0 })
		if version < 3 || !needsOverrides {
			a.Overrides = nil
			if !slices.ContainsFunc(a.PeriodsMs, protocol.IsLongPeriod) {
				a.PeriodsMs = nil
			}
		}
		if version < 2 {
			roundToSeconds(&a)
		}
		return &a, nil
	})
}

// hasWaitingKeys reports whether any key of a group has messages to deliver.
func (qs *Queries) hasWaitingKeys(group uint32) bool {
	leases := qs.State.Leases
	for _, slot := range leases.Subs.OfGroup(group) {
		qs.EntriesHandled += leases.Queues(slot) / node.LooksPerEntry
		for q := range leases.Queues(slot) {
			if pos := leases.Position(slot, uint16(q)); pos.Parked > 0 || pos.Returned > 0 {
				return true
			}
		}
	}
	return false
}

// roundToSeconds rounds each rate up to whole starts per second, for a client that knows no other period.
func roundToSeconds(a *protocol.ListKeysAnswer) {
	for i, perMs := range a.PeriodsMs {
		a.Rows[i].PerSecond = uint32((uint64(a.Rows[i].PerSecond)*1000 + uint64(perMs) - 1) / uint64(perMs))
	}
	a.PeriodsMs = nil
}

// keysOf scans all keys of a group. It takes the lock for each slice of them.
func (qs *Queries) keysOf(group uint32, names map[uint64]string, user *access.User) (a protocol.ListKeysAnswer) {
	var own, others []waitingKey
	byWaiting := func(x, y waitingKey) int { return cmp.Compare(y.Waiting, x.Waiting) }
	qs.scanInSlices(1, func(from uint32) (next uint32) {
		next = qs.State.Leases.Keys.EachKey(group, from, keysSlice, func(k *keytable.KeyInfo) {
			if _, named := names[k.Hash]; named {
				own = append(own, waitingKey{KeyInfo: *k})
			} else if k.Waiting > 0 {
				others = append(others, waitingKey{KeyInfo: *k})
			}
		})
		slices.SortFunc(others, byWaiting)
		others = others[:min(len(others), protocol.MaxListedKeys)]
		if next == 0 {
			for i := range others {
				qs.findOne(&others[i])
				others[i].hidden = !qs.seesTopicOf(user, others[i].Sub)
			}
		}
		return next
	})
	busy := map[uint64]bool{}
	for i := range own {
		busy[own[i].Hash] = true
	}
	for hash := range names {
		if !busy[hash] {
			own = append(own, waitingKey{KeyInfo: keytable.KeyInfo{Hash: hash}})
		}
	}
	qs.Lock()
	for i := range own {
		own[i].Limit = qs.State.Leases.Keys.LimitOf(group, own[i].Hash)
		own[i].override = qs.overrideOf(group, own[i].Hash, names[own[i].Hash])
	}
	list := append(own, others...)
	for i := range list {
		qs.addBudget(&list[i].override, bookings.ID{Group: group, Key: list[i].Hash})
	}
	qs.Unlock()
	slices.SortStableFunc(list, byWaiting)
	bytes := 0
	for i := range list {
		if bytes > maxKeysBytes-protocol.MaxFieldBytes {
			break
		}
		k := &list[i]
		name, isOwn := names[k.Hash]
		if !isOwn && k.Hash != keytable.NoKey {
			if name, isOwn = qs.readKey(k), false; name == "" {
				continue // the message is gone
			}
			if k.hidden {
				name = request.HiddenText
			}
		}
		a.Rows = append(a.Rows, protocol.KeyRow{
			Running: k.Running, Waiting: k.Waiting, Own: isOwn, MostAtOnce: k.Limit.Running,
			PerSecond: cmp.Or(k.Limit.Rate.Starts, keytable.NoLimit), Key: name,
		})
		a.PeriodsMs = append(a.PeriodsMs, cmp.Or(k.Limit.Rate.PeriodMs, protocol.DefaultRatePerMs))
		k.override.MostAtOnce = cmp.Or(k.override.MostAtOnce, k.Limit.Running)
		a.Overrides = append(a.Overrides, k.override)
		bytes += keyRowBytes + len(name)
	}
	return a
}

// overrideOf says what sets a key apart from the others of its group.
func (qs *Queries) overrideOf(group uint32, hash uint64, key string) protocol.KeyOverride {
	own := qs.State.Leases.Keys.OwnLimitOf(group, key)
	return protocol.KeyOverride{
		OwnRunning: own.Running != 0, OwnRate: own.Starts != 0, PauseMs: qs.KeyPauseLeft(own.PauseEndMs),
		MostAtOnce: qs.State.Leases.Keys.RunningAfterPause(group, hash), OwnBudget: own.Budget.IsSet(),
	}
}

// addBudget adds the budget of a key to x, and how much of it is booked.
func (qs *Queries) addBudget(x *protocol.KeyOverride, key bookings.ID) {
	keys := qs.State.Leases.Keys
	if budget := keys.BudgetOf(key.Group, key.Key); budget.IsSet() {
		x.Budget, x.BudgetPeriodMs = budget.Units, budget.PeriodMs
		x.Booked = keys.Bookings.UsageOf(key, qs.Lease.Now()).Units
	}
}

// findOne locates a message of a key. Its topic or group may have been deleted since the key was scanned.
func (qs *Queries) findOne(k *waitingKey) {
	sub, ok := qs.State.Leases.Subs.SlotOf(k.Sub)
	if !ok {
		return
	}
	topic := qs.State.Leases.At(sub).Topic
	if q, ok := qs.State.Topics.QueueSlot(topic, k.Queue); ok && k.Offset < qs.State.Topics.Queue(q).Next {
		k.topic = topic
		k.entry, _ = qs.EntryOf(q, k.Offset)
	}
}

// readKey reads the order key from the message that findOne located, or returns "". It runs without the lock.
func (qs *Queries) readKey(k *waitingKey) string {
	if k.topic == 0 {
		return ""
	}
	return qs.orderKeyOf(state.MessageName{Topic: k.topic, Queue: k.Queue, Offset: k.Offset}, k.entry)
}

// orderKeyOf reads the order key of a message, or returns "". entry may be zero. It runs without the lock.
func (qs *Queries) orderKeyOf(name state.MessageName, entry consumequeue.Entry) string {
	m, err := qs.Messages.Record(name, entry)
	var v codec.View
	if err != nil || v.Parse(m.Payload()) != nil {
		return ""
	}
	return string(v.OrderKey)
}
