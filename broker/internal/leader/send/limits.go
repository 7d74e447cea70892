package send

import (
	"fmt"
	"log/slog"
	"time"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// This file enforces the limits on sending. Each refusal names what is full, the limit and its setting.

const (
	// forgetSlice is how many chunks of sequences one SEND may forget. It is more than one SEND can add.
	forgetSlice       = protocol.MaxSendEntries + 1024
	sequencesPerChunk = 16
	// minAnsweredSpan is how many sequence numbers an ANSWERED record must free, so that single sends share one record.
	minAnsweredSpan = 4 * sequencesPerChunk
)

// noRoom describes the limit that refuses a new message because a duplicate of it could not be detected.
type noRoom struct {
	limit  string // name of the limit; empty if there is room
	held   int    // unique keys of the topic
	waitMs int64  // until the oldest entry expires
	over   int    // entries that must expire before there is room; more than 1 if the limit was lowered
}

func (sd *Sender) roomFor(topicSlot uint32, producer uint64, newKey bool) noRoom {
	stored := sd.State.Stored
	if producer != 0 && stored.Busy() >= sd.Limits.Producers {
		if waitMs := stored.ProducerRoom(producer, sd.StampMs(), sd.Limits.Producers); waitMs > 0 {
			return noRoom{limit: "producers", waitMs: waitMs, over: stored.Busy() - sd.Limits.Producers + 1}
		}
	}
	if newKey {
		held, waitMs := stored.KeyRoom(sd.State.Topics.At(topicSlot).ID, sd.StampMs(), sd.Limits.UniqueKeys)
		if waitMs > 0 {
			// Each key of the topic that expires also frees one for it, so half of the excess is enough.
			return noRoom{"unique-keys", held, waitMs, (held+stored.Keys()-sd.Limits.UniqueKeys)/2 + 1}
		}
	}
	return noRoom{}
}

// HasRoomForKey reports whether a topic may store another unique key. The topic gets only its share of the keys,
// so that it cannot cause keyed sends to other topics to be refused.
func (sd *Sender) HasRoomForKey(topicSlot uint32) bool {
	x := sd.roomFor(topicSlot, 0, true)
	if x.limit != "" {
		sd.limitRefusal(topicSlot, x)
	}
	return x.limit == ""
}

// limitRefusal logs a warning about x and returns the refusal for the sender.
func (sd *Sender) limitRefusal(topicSlot uint32, x noRoom) (why *protocol.RequestError) {
	if x.limit == "producers" {
		why = node.AtLimit("producers that have sent within 15 minutes", x.limit, sd.Limits.Producers)
	} else {
		why = node.AtLimit(fmt.Sprintf("the topic has %d unique keys, "+
			"which is its share of the limit for all topics", x.held),
			x.limit, sd.Limits.UniqueKeys)
	}
	if x.over > 1 {
		why.Message += fmt.Sprintf("; there is room when %d of them are forgotten", x.over)
	} else {
		wait := max(time.Duration(x.waitMs)*time.Millisecond, time.Second)
		why.Message += "; there is room in " + wait.Round(time.Second).String()
	}
	sd.WarnLimit(x.limit, why, slog.String("topic", sd.State.Topics.Name(topicSlot)))
	return why
}

// delayedRoom reports whether a topic may have another delayed message. A topic may use as many as remain free.
func (sd *Sender) delayedRoom(topicSlot uint32) bool {
	return sd.State.Delayed.OfTopic(sd.State.Topics.At(topicSlot).ID)+sd.State.Delayed.Len() < uint64(sd.Limits.Delayed)
}

func (sd *Sender) delayedLimitRefusal(topicSlot uint32) *protocol.RequestError {
	n := sd.State.Delayed.OfTopic(sd.State.Topics.At(topicSlot).ID)
	why := node.AtLimit(fmt.Sprintf("the topic has %d delayed messages, "+
		"which is its share of the limit for all topics", n),
		"delayed", sd.Limits.Delayed)
	sd.WarnLimit("delayed", why, slog.String("topic", sd.State.Topics.Name(topicSlot)))
	return why
}

// forgetAnswered forgets the sequences that the producer of a SEND will not send again, if there are enough of them.
func (sd *Sender) forgetAnswered(o *request.Request, batch *Batch) {
	producer, upTo := batch.Messages[0].Sending.Producer, batch.request.Sequence
	if o.Features&protocol.FeatureAnswered == 0 || sd.State.Stored.AnsweredSpan(producer, upTo) < minAnsweredSpan {
		return
	}
	sd.answered = codec.Answered{Producer: producer, Sequence: upTo}
	sd.Tx.Append(&sd.answered)
}

// forgetSequences forgets the oldest producer sequences when there are too many. It warns, because this shortens the
// promised deduplication window.
func (sd *Sender) forgetSequences() {
	most := sd.Limits.Sequences / sequencesPerChunk
	if sd.State.Stored.Chunks() <= most {
		return
	}
	n := min(forgetSlice, sd.State.Stored.Chunks()-most+most/64)
	sd.Tx.Append(&codec.Forget{Chunks: uint32(n)})
	sd.Stats.SequencesForgotten.Add(uint64(n * sequencesPerChunk))
	const what = "remembered sequence numbers of producers; duplicates of the oldest sends are not detected"
	sd.WarnLimit("sequences", node.AtLimit(what, "sequences", sd.Limits.Sequences))
}

// warnOfLostKeys warns if the unique keys of unfinished jobs were dropped since its last call.
func (sd *Sender) warnOfLostKeys() {
	if kept, lost := sd.State.Stored.KeptKeys(); lost != sd.lostKeys {
		sd.lostKeys = lost
		sd.WarnLimit("kept-keys", errKeysLost, "expired_keys", kept)
	}
}

var errKeysLost = &protocol.RequestError{Status: protocol.LimitExceeded,
	Message: "too many unfinished jobs are older than --unique-for, so some are found only by their id, not by their unique key"}
