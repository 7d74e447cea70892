package broker

import (
	"fmt"
	"log/slog"
	"strings"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
	"github.com/leasemq/leasemq/state"
)

// What is said, and done, where a limit is reached. The message names what is full, the limit and its setting.

const (
	// forgetSlice is how many chunks of sequences one SEND lets go when there are too many: more than it adds.
	forgetSlice = protocol.MaxSendEntries + 1024
	// sequencesPerChunk is how many sequences a chunk has room for.
	sequencesPerChunk = 16
	// tellFullEvery is how often the log repeats that a limit is reached.
	tellFullEvery = time.Minute
)

// atLimit is the refusal for want of room. what is counted, in the plural.
func atLimit(what, name string, most int) protocol.ErrorBody {
	return protocol.ErrorBody{Message: fmt.Sprintf("%s (--limit %s=%d)", what, name, most), Detail: uint64(most)}
}

// tellFull writes a warning that a limit is reached, at most once a minute each.
func (e *section) tellFull(name string, why protocol.ErrorBody, where ...any) {
	nowMs := e.lease.Now()
	if last, told := e.toldFull[name]; told && nowMs-last < tellFullEvery.Milliseconds() {
		return
	}
	e.toldFull[name] = nowMs
	e.Later(func() { e.logger.Warn("a limit is reached: "+why.Message, where...) })
}

// noRoom is why a message cannot be stored though it was not stored before: it could not be recognised when it comes
// again.
type noRoom struct {
	limit  string // its name; empty: there is room
	held   int    // unique keys of the topic
	waitMs int64  // until the oldest is forgotten
	over   int    // how many have to be forgotten before there is room: several where a limit was lowered
}

func (e *section) roomFor(topicSlot uint32, s *state.Sending) noRoom {
	stored := e.State.Stored
	if s.Producer != 0 && stored.Busy() >= e.limits.Producers {
		if waitMs := stored.ProducerRoom(s.Producer, e.StampMs(), e.limits.Producers); waitMs > 0 {
			return noRoom{limit: "producers", waitMs: waitMs, over: stored.Busy() - e.limits.Producers + 1}
		}
	}
	if s.Keyed {
		held, waitMs := stored.KeyRoom(e.State.Topics.At(topicSlot).ID, e.StampMs(), e.limits.UniqueKeys)
		if waitMs > 0 {
			// Each key of the topic that expires also leaves more to it.
			return noRoom{"unique-keys", held, waitMs, (held+stored.Keys()-e.limits.UniqueKeys)/2 + 1}
		}
	}
	return noRoom{}
}

// explain says in the log, and to the sender, why there is no room.
func (e *section) explain(topicSlot uint32, x noRoom) (why protocol.ErrorBody) {
	if x.limit == "producers" {
		why = atLimit("producers that have sent within 15 minutes", x.limit, e.limits.Producers)
	} else {
		why = atLimit(fmt.Sprintf("the topic has %d unique keys, as many as are free for it of those of all topics", x.held),
			x.limit, e.limits.UniqueKeys)
	}
	if x.over > 1 {
		why.Message += fmt.Sprintf("; there is room when %d of them are forgotten", x.over)
	} else {
		why.Message += "; there is room in " + max(time.Duration(x.waitMs)*time.Millisecond, time.Second).Round(time.Second).String()
	}
	e.tellFull(x.limit, why, slog.String("topic", e.State.Topics.Name(topicSlot)))
	return why
}

// delayedRoom tells whether a topic may have another delayed message. It may have as many as are still free.
func (e *section) delayedRoom(topicSlot uint32) bool {
	return e.State.Delayed.OfTopic(e.State.Topics.At(topicSlot).ID)+e.State.Delayed.Len() < uint64(e.limits.Delayed)
}

func (e *section) explainDelayed(topicSlot uint32) protocol.ErrorBody {
	n := e.State.Delayed.OfTopic(e.State.Topics.At(topicSlot).ID)
	why := atLimit(fmt.Sprintf("the topic has %d delayed messages, as many as are free for it of those of all topics", n),
		"delayed", e.limits.Delayed)
	e.tellFull("delayed", why, slog.String("topic", e.State.Topics.Name(topicSlot)))
	return why
}

// forgetSequences makes room for the numbers of messages that are about to be stored. What is forgotten was promised to
// be known for longer, so the log says it.
func (e *section) forgetSequences() {
	most := e.limits.Sequences / sequencesPerChunk
	if e.State.Stored.Chunks() <= most || e.log.Version() < 2 {
		return
	}
	n := min(forgetSlice, e.State.Stored.Chunks()-most+most/64)
	e.Append(&codec.Forget{Chunks: uint32(n)})
	e.stats.sequencesForgotten.Add(uint64(n * sequencesPerChunk))
	e.tellFull("sequences", atLimit("messages of producers that are recognised when they come again; the oldest no longer are",
		"sequences", e.limits.Sequences))
}

// unsettledRoom is how many more messages that nobody was given before a queue can give to a group. all: it is the
// limit of all queues that leaves no more. Of that a queue may have as many as are still free, so one does not take the
// room of the others. unsettled is how many the queue has, with the planned ones.
func (e *section) unsettledRoom(unsettled, planned int) (room int, all bool) {
	own := e.limits.UnsettledQueue - unsettled
	free := e.limits.Unsettled - e.State.Leases.Unsettled() - planned - unsettled
	return min(own, free), free < own
}

// capAll notes that the limit of all unsettled messages holds a pop back.
func (e *section) capAll() {
	below := e.State.Leases.Unsettled() - max(1, min(1024, e.limits.Unsettled/64))
	if !e.capped || below > e.cappedBelow {
		e.cappedBelow = below
	}
	e.capped = true
}

// hasNew tells whether there are messages that the group of a pop was not given yet.
func (e *section) hasNew(w *waiter) bool {
	for q, slot := range e.State.Topics.QueuesOf(e.State.Topics.SlotOf(w.topic)) {
		if e.State.Leases.Position(w.sub, uint16(q)).Next < e.queueRun[slot].visible {
			return true
		}
	}
	return false
}

// heldBack tells whether a limit of unsettled messages is why a pop gets nothing.
func (e *section) heldBack(w *waiter) (why protocol.ErrorBody, full bool) {
	if w.repeats != 0 || w.pull.on {
		return why, false // it asks for what it was given before, or for nothing that has to be settled
	}
	if e.parkedFull && e.State.Leases.HasKeyRules(w.group) && e.hasNew(w) {
		return atLimit("messages that wait for their keys; those behind them wait until some were given out", "parked", e.limits.Parked), true
	}
	sub := e.State.Leases.At(w.sub)
	if room, _ := e.unsettledRoom(int(sub.Leased+sub.Waiting), 0); room > 0 {
		return why, false // no queue has more than all of them
	}
	for q, slot := range e.State.Topics.QueuesOf(e.State.Topics.SlotOf(w.topic)) {
		pos := e.State.Leases.Position(w.sub, uint16(q))
		unsettled := int(pos.Leased + pos.Waiting)
		room, all := e.unsettledRoom(unsettled, 0)
		if room > 0 || pos.Next >= e.queueRun[slot].visible {
			continue
		}
		what := fmt.Sprintf("queue %d has %d messages that were given out and are not settled", q, unsettled)
		if why = atLimit(what+", as many as are still free of those of all queues", "unsettled", e.limits.Unsettled); !all {
			why = protocol.ErrorBody{Message: what, Detail: uint64(e.limits.UnsettledQueue)}
		}
		why.Message += "; those behind them wait until some are settled"
		e.tellFull("unsettled", why, slog.String("topic", e.State.Topics.Name(e.State.Topics.SlotOf(w.topic))),
			slog.String("group", e.State.Sessions.GroupName(w.group)))
		return why, true
	}
	return why, false
}

// limitStats adds the limits that can be set.
func (e *section) limitStats(add func(string, uint64)) {
	for i := range limits {
		add("limit_"+strings.ReplaceAll(limits[i].name, "-", "_"), uint64(*limits[i].value(&e.limits)))
	}
}
