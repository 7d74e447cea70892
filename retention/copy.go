package retention

import (
	"errors"
	"fmt"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/journal"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/reindex"
	"github.com/leasemq/leasemq/state"
)

// Before a segment is deleted its unsettled messages are copied to the end of the log.

// copyNeeded copies what groups have unsettled in the segment, some messages at a time. It is false when that cannot be
// done, or not now.
func (s *segment) copyNeeded() (bool, error) {
	for allowed := false; ; {
		if ok, err := s.gather(); !ok {
			return false, err
		}
		bytes, ok, err := s.placeLive()
		if !ok {
			return false, err
		}
		few := s.r.log.Recovery().SegmentBytes / CopyShare
		if !allowed && !s.sparse && (s.more || bytes > few) {
			if allowed, err = s.worthCopying(); err != nil {
				return false, err
			}
			switch {
			case allowed:
			case s.force && s.giveUpInPlace():
				continue
			case s.force:
				s.keepFirst(few)
			default:
				s.held = fmt.Sprintf("unsettled and delayed messages of %d bytes, which are more than half of the log", s.r.needed())
				s.kept = &KeptLog{From: s.first, Why: s.held}
				return false, nil
			}
		}
		if !s.hasRoom(bytes, few) {
			return false, nil
		}
		for i := range s.live {
			if ok, err := s.copyOne(&s.live[i]); !ok {
				return false, err
			}
		}
		if !s.more {
			return true, nil
		}
		if !s.removePart() {
			return false, nil
		}
	}
}

// hasRoom reports whether the disk has room for copies of that many bytes. What acks need is not taken for them;
// there is room for few bytes beside it.
func (s *segment) hasRoom(bytes, few int64) bool {
	log := s.r.log
	if s.more { // the rest of the segment
		bytes = log.Recovery().SegmentBytes
	}
	// Where no further segment can be had, what is appended here must fit into what there is: nothing would free it.
	free, retains := log.DiskFree(), int64(len(s.begins)/retainSlice+2)*worstSmall
	if bytes > few {
		free += s.r.DiskRoom()
	}
	if (log.DiskFull() || bytes > few) && free < bytes+retains {
		s.held = "a disk that has no room for the copies of what is unsettled"
		return false
	}
	return true
}

// placeLive finds where the messages lie that must be copied, and adds up their records.
func (s *segment) placeLive() (bytes int64, ok bool, err error) {
	for i := range s.live {
		if ok, err := s.place(&s.live[i]); !ok {
			return 0, false, err
		}
		bytes += int64(codec.Padded(int(s.live[i].entry.Size)))
	}
	return bytes, true, nil
}

// keepFirst leaves the first messages, up to that many bytes, of those that must be copied. The others will be dropped.
func (s *segment) keepFirst(bytes int64) {
	s.more = false
	for i := range s.live {
		if bytes -= int64(codec.Padded(int(s.live[i].entry.Size))); bytes < 0 {
			s.live = s.live[:i]
			return
		}
	}
}

// place finds where a message lies.
func (s *segment) place(m *liveMessage) (bool, error) {
	r := s.r
	if m.entry.Written() { // a copy
		return true, nil
	}
	var entry [1]consumequeue.Entry
	n, err := r.Index.Read(m.Topic, m.Queue, m.Offset, entry[:])
	switch removed, gone := errors.AsType[*consumequeue.RemovedError](err); {
	case gone && m.Offset < removed.Begin: // emptied or deleted meanwhile
		s.busy = true
		return false, nil
	case err != nil:
		return false, err
	case n == 0 || !reindex.Sound(r.log, entry[0]):
		return s.doubt(m), nil
	case entry[0].Position < s.first && state.WasDelayed(entry[0], m.MessageName):
		s.damaged[m.MessageName] = true // it went with an earlier segment, when nobody held it who could have it now
		return true, nil
	}
	m.entry = entry[0]
	return true, nil
}

// doubt is for a message that is not where it should be. The index may be wrong, and is compared with the log; when
// that was done, the message itself is damaged. A copy is where the state says, or damaged. It is true when it is.
func (s *segment) doubt(m *liveMessage) (damaged bool) {
	r := s.r
	if !m.copied && m.entry.Flags&reindex.Lost == 0 && !r.Mender.Lost(m.Topic, m.Queue, m.Offset) {
		r.Mender.Wrong(m.Topic, m.Queue)
		s.held, s.busy = "a queue index that is being repaired", true
		return false
	}
	// Nobody can be given it. It goes with its segment, and counts as dropped.
	s.damaged[m.MessageName] = true
	r.Logger.Error("an unfinished message is damaged and cannot be kept",
		"topic", m.Topic, "queue", m.Queue, "offset", m.Offset,
		"position", m.entry.Position)
	return true
}

// copyOne copies one message to the end of the log, unless it is settled by now. It is false when there is no room, or
// the message has to be looked for first.
func (s *segment) copyOne(m *liveMessage) (bool, error) {
	r := s.r
	if s.damaged[m.MessageName] {
		return true, nil
	}
	raw := make([]byte, m.entry.Size)
	err := r.log.ReadWhole(raw, m.entry.Position)
	if errors.Is(err, mmaplog.ErrClosed) || errors.Is(err, mmaplog.ErrRestorePending) {
		return false, err
	}
	var h codec.Header
	var payload []byte
	if err == nil {
		h, _, payload, err = codec.ReadRecord(raw)
	}
	if err != nil || h.Position != m.entry.Position || !state.IsRecordOf(raw, h.Type, m.MessageName, m.entry.Flags) {
		return s.doubt(m), nil
	}
	place := placeIn(raw, h.Type, m.Offset)
	if h.Type == codec.TypeDelayed {
		due := codec.ParseDelayedPlace(raw[codec.HeaderBytes:])
		codec.NoteDue(payload, &due, h.Born())
	}
	crc := codec.Checksum(0, payload)
	ok := s.change(func(tx *journal.Tx) bool {
		return !s.keeps(tx, m) || s.write(tx, len(raw)+worstSmall, func(tx *journal.Tx) {
			tx.AppendCopy(&place, h.Born(), payload, crc)
			r.copied.Add(1)
			s.copied++
		})
	})
	return ok, nil
}

// placeIn is the place of the message in a record, of which a DELAYED one does not know the offset.
func placeIn(record []byte, t codec.Type, offset uint64) codec.MessagePlace {
	if t != codec.TypeDelayed {
		return codec.ParseMessagePlace(record[codec.HeaderBytes:])
	}
	p := codec.ParseDelayedPlace(record[codec.HeaderBytes:])
	return codec.MessagePlace{Topic: p.Topic, Queue: p.Queue, Offset: offset, TagHash: p.TagHash, ID: p.ID}
}
