package retention

import (
	"errors"
	"fmt"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/stored"
)

// This file copies the unfinished messages of a segment to the end of the log before the segment is deleted.

// copyNeeded copies the segment's messages that must outlive it, in rounds of about maxCopies. It returns false if the
// segment must stay for now.
func (s *segment) copyNeeded() (bool, error) {
	for allowed, allFit := false, false; ; {
		if ok, err := s.gather(); !ok {
			return false, err
		}
		bytes, ok := s.locateLive()
		if !ok {
			return false, nil
		}
		smallBytes := s.r.log.Recovery().SegmentBytes / CopyShare
		if !allowed && !s.sparse && (s.more || bytes > smallBytes) {
			var err error
			if allowed, err = s.worthCopying(); err != nil {
				return false, err
			}
			switch {
			case allowed:
			case s.force && s.giveUpInPlace():
				continue
			case s.force:
				s.keepFirst(smallBytes)
				bytes = min(bytes, smallBytes)
			default:
				s.holdForNeeded()
				return false, nil
			}
		}
		if !allFit {
			var err error
			if allFit, err = s.hasRoomForPass(bytes); !allFit {
				return false, err
			}
		}
		for i := range s.live {
			if ok, err := s.copyOne(&s.live[i]); !ok {
				return false, err
			}
		}
		if !s.more {
			return true, nil
		}
		if !s.removeGathered() {
			return false, nil
		}
	}
}

// holdForNeeded keeps the segment because too much of the log is needed for copying to be worthwhile.
func (s *segment) holdForNeeded() {
	s.held = fmt.Sprintf("unfinished and delayed messages of %d bytes, which are more than half of the log", s.r.neededBytes())
	s.kept = &KeptLog{From: s.first, Why: s.held}
}

// locateLive finds the records of the messages in s.live, and returns their total size. ok is false if the pass must
// end.
func (s *segment) locateLive() (bytes int64, ok bool) {
	for i := range s.live {
		if !s.locate(&s.live[i]) {
			return 0, false
		}
		bytes += int64(codec.Padded(int(s.live[i].entry.Size)))
	}
	return bytes, true
}

// keepFirst shortens s.live to its first messages, up to a total of bytes. The others will be dropped.
func (s *segment) keepFirst(bytes int64) {
	s.more = false
	for i := range s.live {
		if bytes -= int64(codec.Padded(int(s.live[i].entry.Size))); bytes < 0 {
			s.live = s.live[:i]
			return
		}
	}
}

// locate sets m.entry from the index, unless it is set already, or marks m as damaged. It returns false if the pass
// must end.
func (s *segment) locate(m *liveMessage) bool {
	if m.entry.Written() { // already known, for example from a copy
		return true
	}
	var err error
	m.entry, err = s.r.messages.Entry(m.MessageName, m.entry)
	return err == nil || s.handleUnreadable(m, err)
}

// handleUnreadable handles a failed read of m. It marks a lost or deleted message as damaged, so that it counts as
// dropped with its segment. If the message may be readable later, it returns false, and the pass must end.
func (s *segment) handleUnreadable(m *liveMessage, why error) bool {
	switch {
	case errors.Is(why, stored.ErrLater):
		s.holdForRead(why)
		return false
	case errors.Is(why, stored.ErrLost):
		s.r.Logger.Error("an unfinished message is damaged and cannot be kept",
			"topic", m.Topic, "queue", m.Queue, "offset", m.Offset, "position", m.entry.Position)
	}
	s.damaged[m.MessageName] = true
	return true
}

// holdForRead keeps the segment for now, after a read has ended with stored.ErrLater.
func (s *segment) holdForRead(why error) {
	if s.held, s.retrySoon = "a message that cannot be read now", true; stored.AwaitsRepair(why) {
		s.held = "a queue index that is being repaired"
	}
}

// copyOne copies m to the end of the log, unless it is damaged or no longer needed. It returns false if the pass must
// end, because there is no room or the message cannot be read now.
func (s *segment) copyOne(m *liveMessage) (bool, error) {
	r := s.r
	if s.damaged[m.MessageName] {
		return true, nil
	}
	read, err := r.messages.Record(m.MessageName, m.entry)
	if err != nil {
		return s.handleUnreadable(m, err), nil
	}
	raw, h, payload := read.Raw, read.Header, read.Payload()
	place := placeIn(raw, h.Type, m.Offset)
	if h.Type == codec.TypeDelayed {
		due := codec.ParseDelayedPlace(raw[codec.HeaderBytes:])
		codec.NoteDue(payload, &due, h.Born())
	}
	crc := codec.Checksum(0, payload)
	ok := s.ifCurrent(func(tx *journal.Tx) bool {
		return !s.mustKeep(tx, m) || s.writeCopy(tx, len(raw)+maxSmallBytes, func(tx *journal.Tx) {
			tx.AppendCopy(&place, h.Born(), payload, crc)
			r.copied.Add(1)
			s.copied++
		})
	})
	return ok, nil
}

// placeIn returns the codec.MessagePlace of the message in record. A DELAYED record has no offset, so offset supplies
// it.
func placeIn(record []byte, t codec.Type, offset uint64) codec.MessagePlace {
	if t != codec.TypeDelayed {
		return codec.ParseMessagePlace(record[codec.HeaderBytes:])
	}
	p := codec.ParseDelayedPlace(record[codec.HeaderBytes:])
	return codec.MessagePlace{Topic: p.Topic, Queue: p.Queue, Offset: offset, TagHash: p.TagHash, ID: p.ID}
}
