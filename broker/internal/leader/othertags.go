package leader

import (
	"maps"
	"slices"

	"github.com/leasemq/leasemq/broker/internal/leader/waitlist"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/tasks"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/reindex"
	"github.com/leasemq/leasemq/lease"
)

// A pop gets only jobs with the tags that it names. Its plan ignores tags, and the leader undoes the grant of any other job
// in the same hold of the lock, as unseen. That counts no attempt and refunds the rates. The job is then set aside
// (lease/aside.go) until a pop wants its tag, so it costs two records however long it waits. A suspect is passed instead,
// because it would stop being one.
//
// A worker of tasks names no tags in its pops. It declares its tasks, and postpones a job of any other. The leader treats
// that postponement as an unseen release, and the session as one that does not want the tag.

const (
	// declinedMs is how long a session does not want the tag of a job that it has declined. It then gets such a job again, so
	// that its log keeps naming the task.
	declinedMs = 5 * 60_000
	// maxDeclinedTags limits the declined tags of a session. Its further postponements are ordinary ones.
	maxDeclinedTags = 1000
	// maxSessionsForTags is how many sessions of a group AppendUnwantedTags asks.
	maxSessionsForTags = 1024
)

// sessionTags is what a session has shown of the tags that it wants.
type sessionTags struct {
	session  uint64
	subID    uint32           // the subscription of its newest pop
	named    []uint64         // the tags of that pop
	declined map[subTag]int64 // until when, on the lease clock
}

type subTag struct {
	subID uint32
	hash  uint64
}

// tagsOf returns the sessionTags of the live session in a slot.
func (pl *planner) tagsOf(slot uint32) *sessionTags {
	pl.bySession = node.Grow(pl.bySession, slot)
	x := &pl.bySession[slot]
	if id := pl.sessions.bySlot[slot].id; x.session != id {
		*x = sessionTags{session: id}
	}
	return x
}

// wantsAll reports whether w wants every job that the filter of its subscription accepts. It notes the tags of w.
func (pl *planner) wantsAll(w *Pop, nowMs int64) bool {
	x := pl.tagsOf(w.sessSlot)
	x.subID, x.named = w.subID, w.tags
	if len(x.declined) > 0 {
		maps.DeleteFunc(x.declined, func(_ subTag, untilMs int64) bool { return untilMs <= nowMs })
	}
	return len(x.declined) == 0 && (len(w.tags) == 0 || slices.Equal(w.tags, pl.State.Leases.Filter(w.sub)))
}

func namesTag(named []uint64, hash uint64) bool {
	return len(named) == 0 || slices.Contains(named, hash)
}

func (pl *planner) wantsTag(w *Pop, hash uint64) bool {
	_, declined := pl.tagsOf(w.sessSlot).declined[subTag{w.subID, hash}]
	return !declined && namesTag(w.tags, hash)
}

// tagOf returns the hash of a job's tag. ok is false if its index entry is not in memory, or has lost the tag.
func (pl *planner) tagOf(topic uint32, q uint16, offset uint64) (hash uint64, ok bool) {
	entry, ok := pl.EntryOf(pl.State.Topics.SlotOfQueue(topic, q), offset)
	return entry.TagHash, ok && pl.IsValidEntry(entry) && entry.Flags&reindex.Lost == 0
}

// wantsSuspect returns pick.Terms.WantsSuspect for w.
func (pl *planner) wantsSuspect(w *Pop) func(q uint16, offset uint64) bool {
	if !w.isSelective || pl.State.Leases.Suspects(w.sub) == 0 {
		return nil
	}
	asked := &Pop{sessSlot: w.sessSlot, sub: w.sub, subID: w.subID, topic: w.topic, tags: w.tags} // a reservation outlives w
	return func(q uint16, offset uint64) bool {
		hash, ok := pl.tagOf(asked.topic, q, offset)
		return !ok || pl.wantsTag(asked, hash) || !pl.State.Leases.Accepts(asked.sub, hash) // the plan skips the latter
	}
}

// serve is planAndGrant among the ready jobs and those that are set aside for the tags of w.
func (pl *planner) serve(w *Pop, most int, limited bool, nowMs int64) (outcome waitlist.Outcome) {
	table := pl.State.Leases
	if table.Aside.Has(w.sub) {
		outcome = pl.planWithAside(w, most, limited, nowMs)
	} else {
		outcome = pl.planAndGrant(w, most, limited, nowMs)
	}
	if outcome == waitlist.Nothing && w.isSelective && (table.Aside.Has(w.sub) || table.Suspects(w.sub) > 0) {
		return waitlist.Passed
	}
	return outcome
}

func (pl *planner) planWithAside(w *Pop, most int, limited bool, nowMs int64) (outcome waitlist.Outcome) {
	offer := lease.Offer{
		Most: most, NowMs: nowMs,
		Wants:   func(hash uint64) bool { return pl.wantsTag(w, hash) },
		OnQueue: func(q uint16) { pl.subs.markOffered(w.sub, q) },
		OnBusy:  func() { pl.bySub[w.sub].asideAwaitsKey = true },
	}
	pl.State.Leases.OfferAside(w.sub, offer, func() { outcome = pl.planAndGrant(w, most, limited, nowMs) })
	return outcome
}

// markOffered marks a queue active for the pop that is being planned. Waking the line would try that pop for ever.
func (sb *subscriptions) markOffered(slot uint32, q uint16) { sb.bySlot[slot].active.put(q, true) }

// retryAsideJobs retries the pops that want jobs which are set aside and whose keys were busy. The ticker calls it, because
// the table signals the room of a key only for ready jobs.
func (pl *planner) retryAsideJobs() {
	for slot := range pl.State.Leases.Aside.Subs() {
		if x := &pl.bySub[slot]; x.asideAwaitsKey {
			x.asideAwaitsKey = false
			pl.waiting.Wake(slot)
		}
	}
}

// undoBytes is the most that undoOtherTags appends for so many jobs.
func undoBytes(jobs int) int { return jobs * changeBytes }

// undoOtherTags undoes the leases with a token whose tags w does not want, sets their jobs aside, and returns their number.
func (pl *planner) undoOtherTags(w *Pop, token uint64) int {
	var others []codec.ChangeEntry
	var hashes []uint64
	pl.State.Leases.EachOf(w.sessSlot, token, func(q uint16, offset uint64, _ lease.Granted) {
		if hash, ok := pl.tagOf(w.topic, q, offset); ok && !pl.wantsTag(w, hash) {
			others = append(others, codec.ChangeEntry{Queue: q, Kind: codec.ChangeUnseen, Offset: offset, Token: token})
			hashes = append(hashes, hash)
		}
	})
	pl.leases.flushChange(pl.leases.beginChange(w.subID, w.session, others...))
	for i, x := range others {
		if pl.State.Leases.Accepts(w.sub, hashes[i]) { // otherwise the next plan skips it
			pl.State.Leases.SetAside(w.sub, x.Queue, x.Offset, hashes[i])
		}
	}
	return len(others)
}

// declinesTask reports whether the session in a slot, which postpones the job of r, has declared its tasks without that of the
// job. The session then does not want the job's tag.
func (pl *planner) declinesTask(sessSlot uint32, r *lease.Receipt, nowMs int64) bool {
	slot, ok := pl.State.Leases.Subs.SlotOf(r.Sub)
	if !ok || int(r.Queue) >= pl.State.Leases.Queues(slot) {
		return false
	}
	sub, x := pl.State.Leases.At(slot), pl.tagsOf(sessSlot)
	if l := pl.State.Leases.Look(slot, r.Queue, r.Offset); !l.IsOpen() || l.Token != r.Token {
		return false
	}
	hash, ok := pl.tagOf(sub.Topic, r.Queue, r.Offset)
	if !ok || len(x.declined) >= maxDeclinedTags || !pl.Tasks.Omits(x.session, tasks.Key{Group: sub.Group, Topic: sub.Topic}, hash) {
		return false
	}
	if x.declined == nil {
		x.declined = map[subTag]int64{}
	}
	x.declined[subTag{sub.ID, hash}] = nowMs + declinedMs
	return true
}

// AppendUnwantedTags appends the tags of the jobs that are set aside in a group, or in all groups if it is 0, and that no
// live session wants.
func (ld *Leader) AppendUnwantedTags(list []tasks.Unwanted, group uint32) []tasks.Unwanted {
	table := ld.State.Leases
	for slot := range table.Aside.Subs() {
		sub := table.At(slot)
		if group != 0 && sub.Group != group {
			continue
		}
		key, found := tasks.Key{Group: sub.Group, Topic: sub.Topic}, map[uint64]tasks.Unwanted{}
		for q := range uint16(table.Queues(slot)) {
			table.EachAsideTag(slot, q, func(hash, offset uint64) {
				found[hash] = tasks.Unwanted{Key: key, Hash: hash, Queue: q, Offset: offset}
			})
		}
		sessions, _ := ld.State.Sessions.LiveFrom(sub.Group, 0, maxSessionsForTags)
		for hash, tag := range found {
			if !slices.ContainsFunc(sessions, func(id uint64) bool { return ld.planner.sessionWants(id, &sub, hash) }) {
				list = append(list, tag)
			}
		}
	}
	return list
}

// sessionWants reports whether a session takes a subscription's jobs with a tag, by its declaration or its newest pop.
func (pl *planner) sessionWants(id uint64, sub *lease.Sub, hash uint64) bool {
	live, ok := pl.State.Sessions.Live(id)
	if !ok || pl.Tasks.Omits(id, tasks.Key{Group: sub.Group, Topic: sub.Topic}, hash) {
		return false
	}
	if x := pl.tagsOf(live.Slot); x.subID == sub.ID {
		return namesTag(x.named, hash)
	}
	topic, tags, ok := pl.declarations.TagsOf(id)
	return ok && topic == pl.State.Topics.Name(pl.State.Topics.SlotOf(sub.Topic)) &&
		namesTag(node.FilterHashes(tags), hash)
}
