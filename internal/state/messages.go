package state

import (
	"cmp"
	"errors"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/dedup"
	"github.com/leasemq/leasemq/protocol"
)

// Appended is like Message for a record that was just appended. The caller has already found its slots and parsed its
// payload.
func (st *State) Appended(h *codec.Header, p *codec.MessagePlace, topicSlot, queueSlot uint32, s *Sending) {
	st.Stamp(h)
	st.Topics.queues.Mut(queueSlot).Next++
	st.Topics.messages++
	st.Steps.Sent(p)
	st.sent(topicSlot, s, p.TagHash, dedup.Place{Queue: p.Queue, Offset: p.Offset, ID: p.ID}, h.WallMs)
	if s.Keyed {
		st.noteJob(topicSlot, s.Key, dedup.Job{TagHash: p.TagHash, Deadline: s.deadlineFrom(h.WallMs, false)})
	}
}

// Message applies a MESSAGE record. It returns false if the topic was deleted later or the record contradicts the
// state.
func (st *State) Message(h *codec.Header, p *codec.MessagePlace, payload []byte) bool {
	slot, ok := st.Topics.addMessage(p)
	if !ok {
		return false
	}
	st.Steps.Sent(p)
	s := sendingOf(payload)
	st.sent(slot, &s, p.TagHash, dedup.Place{Queue: p.Queue, Offset: p.Offset, ID: p.ID}, h.WallMs)
	if s.Keyed {
		st.noteJob(slot, s.Key, dedup.Job{TagHash: p.TagHash, Deadline: s.deadlineFrom(h.WallMs, false)})
	}
	return true
}

// sendingOf returns the fields of a stored message that identify a duplicate send.
func sendingOf(payload []byte) Sending {
	producer, sequence, key := codec.Deduplicating(payload)
	s := Sending{Producer: producer, Sequence: sequence, Keyed: len(key) > 0}
	if s.Keyed {
		var v codec.View
		s.Key, s.StartWithinMs = dedup.Hash(key), codec.StartWithin(payload)
		s.IsKeyGenerated = v.Parse(payload) == nil && v.HasGeneratedUniqueKey()
		s.TakesKey = true // a MESSAGE record does not say so, but proves that the leader has given it the key
	}
	return s
}

// applyDelayed applies a DELAYED record.
func (st *State) applyDelayed(h *codec.Header, p *codec.DelayedPlace, payload []byte) {
	slot, ok := st.Topics.WithID(p.Topic)
	if !ok || int(p.Queue) >= len(st.Topics.QueuesOf(slot)) {
		st.violate("delayed message for unknown queue %d of topic %d", p.Queue, p.Topic)
		return
	}
	st.Delayed.ApplyDelayed(p, h.Position, h.Length)
	if p.IsCopy() {
		st.MovedDelayed(p)
	} else {
		s := sendingOf(payload)
		st.SentDelayed(slot, &s, p, h.WallMs)
	}
	st.NoteDelayedRecord(h, p)
}

// PlaceDelayed is a flag in the Queue field of a dedup.Place. It means that the message is delayed, and that the Offset
// field holds its codec.DelayHandle.
const PlaceDelayed = 1 << 15

const _ = uint(PlaceDelayed - protocol.MaxQueuesPerTopic)

// PlaceOfDelayed returns what the deduplication table stores about a delayed message to answer a duplicate send.
func PlaceOfDelayed(p *codec.DelayedPlace) dedup.Place {
	return dedup.Place{Queue: p.Queue | PlaceDelayed, Offset: uint64(p.Handle()), ID: p.ID}
}

// applyRecall applies a RECALL record.
func (st *State) applyRecall(r *codec.Recall) {
	st.Delayed.ApplyRecall(r)
	st.Stored.EndExtension(r.Number)
	if r.UniqueKey != [2]uint64{} {
		st.Stored.FreeKey(r.Topic, r.UniqueKey)
	}
}

// applyFire applies a FIRE record, and calls Delivered for each run whose messages get offsets. It ignores a run that
// contains a message that is not pending, so that no message is delivered twice.
func (st *State) applyFire(h *codec.Header, r *codec.Fire) error {
	var failed error
	err := r.Each(func(run *codec.FireRun, entries []codec.FireEntry) bool {
		if !st.checkFireRun(run, entries) {
			return true
		}
		for i := range entries {
			st.Delayed.Over(entries[i].Number, run.Topic, entries[i].Position, entries[i].Size)
		}
		if !run.Dropped {
			slot, _ := st.Topics.QueueSlot(run.Topic, run.Queue)
			st.Topics.queues.Mut(slot).Next += uint64(run.Count)
			st.Topics.messages += uint64(run.Count)
			for i := range entries {
				st.Stored.MoveDelayed(entries[i].Number, 0, run.Queue, run.Offset+uint64(i))
			}
			if st.Delivered != nil {
				failed = st.Delivered(h, run, entries)
			}
		}
		return failed == nil
	})
	st.Delayed.Fired(r, h.Position, h.WallMs)
	return errors.Join(err, failed)
}

// checkFireRun reports whether all messages of a run are pending and, unless the run is dropped, whether it starts at
// the next offset of its queue. If not, it counts a violation.
func (st *State) checkFireRun(run *codec.FireRun, entries []codec.FireEntry) bool {
	for i := range entries {
		if !st.Delayed.Pending(entries[i].Number) {
			st.violate("delayed message %d is delivered but is not pending", entries[i].Number)
			return false
		}
	}
	if run.Dropped {
		return true
	}
	slot, ok := st.Topics.QueueSlot(run.Topic, run.Queue)
	if !ok || st.Topics.Queue(slot).Next != run.Offset {
		st.violate("delayed messages for queue %d of topic %d get offset %d, which is not the next", run.Queue, run.Topic, run.Offset)
		return false
	}
	return true
}

// Sending holds the fields of a message that identify a duplicate send.
type Sending struct {
	Producer, Sequence uint64
	Key                dedup.KeyHash
	Keyed              bool
	TakesKey           bool  // the message gets its key even if another message holds it
	IsKeyGenerated     bool  // see codec.View.HasGeneratedUniqueKey
	StartWithinMs      int64 // codec.StartWithin of a message with a key
}

// generatedKeysFormat is the first format in which a generated key has at least the window of its topic.
const generatedKeysFormat = 15

// sent records in the deduplication table that the message s was stored at the given place.
func (st *State) sent(topicSlot uint32, s *Sending, tagHash uint64, at dedup.Place, wallMs int64) {
	if s.Producer != 0 {
		st.Stored.ApplySequence(s.Producer, s.Sequence, at, wallMs)
	}
	if s.Keyed {
		x := st.Topics.At(topicSlot)
		if x.uniqueRules.all != 0 { // never true before format 14, which has no classes
			forMs := cmp.Or(st.Topics.UniqueRuleOf(x, tagHash).ForMs, protocol.DefaultUniqueJobMs)
			if s.IsKeyGenerated && st.Format() >= generatedKeysFormat {
				forMs = max(forMs, x.UniqueKeyMs)
			}
			st.Stored.TakeKey(x.ID, s.Key, at, dedup.Window{Ms: int64(forMs), Classed: true, TagHash: tagHash}, wallMs)
		} else if s.TakesKey || tagHash != 0 || x.freesKeysEarly() { // the record proves that CheckKey found the key free
			st.Stored.TakeKey(x.ID, s.Key, at, dedup.Window{Ms: int64(x.UniqueKeyMs), TagHash: tagHash}, wallMs)
		} else {
			st.Stored.ApplyKey(x.ID, s.Key, at, int64(x.UniqueKeyMs), wallMs)
		}
	}
	if s.Producer == 0 && !s.Keyed {
		st.Stored.Age(wallMs)
	}
}
