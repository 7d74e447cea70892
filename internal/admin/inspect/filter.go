package inspect

import (
	"fmt"
	"slices"
	"time"

	"github.com/leasemq/leasemq/codec"
)

// Filter selects the records that Dump returns. A record must match every field that is set, so the zero value selects
// all records.
//
// Topic, Queue and Offsets are matched together: a record must concern at least one message that matches all three. The
// record may be the message itself, or contain a run of offsets, as GRANT and SETTLE do. A topic, a queue and an offset
// therefore select the history of one message.
type Filter struct {
	From uint64 // lowest position of a record
	To   uint64 // records must begin below this position; 0 means no bound

	Types   []codec.Type
	Topic   string // a name, or # followed by an id
	Queue   *uint16
	Offsets *OffsetRange

	ID        *codec.MessageID // matches only messages and their copies
	UniqueKey string           // matches only messages and their copies
	Key       string           // matches only messages and their copies

	Group   string // a name, or # followed by an id
	Session uint64 // 0 matches any session

	Since, Until time.Time // the record's wall-clock time must be in [Since, Until)

	Limit int  // maximum number of records; 0 means no limit
	Body  bool // include message bodies
	Aside bool // after the log, also read the files that were moved aside
}

// OffsetRange is the range of offsets from From to To, inclusive.
type OffsetRange struct{ From, To uint64 }

// touched lists the messages, groups and sessions that a record concerns, so that the filter can match them.
type touched struct {
	spans    []span
	groups   []uint32
	sessions []uint64
}

// span is a range of offsets in one queue. If anyQueue is set, it stands for the topic itself, and matches only a
// filter without a queue or offsets.
type span struct {
	topic    uint32
	queue    uint16
	anyQueue bool
	from, to uint64 // inclusive
}

func (t *touched) reset() { t.spans, t.groups, t.sessions = t.spans[:0], t.groups[:0], t.sessions[:0] }

func (t *touched) run(topic uint32, queue uint16, offset, count uint64) {
	if count > 0 {
		t.spans = append(t.spans, span{topic: topic, queue: queue, from: offset, to: offset + (count - 1)})
	}
}

// wholeTopic records that a record concerns a topic but no particular message.
func (t *touched) wholeTopic(topic uint32) {
	t.spans = append(t.spans, span{topic: topic, anyQueue: true, to: ^uint64(0)})
}

// wholeQueue records that a record concerns a queue but no particular offset.
func (t *touched) wholeQueue(topic uint32, queue uint16) {
	t.spans = append(t.spans, span{topic: topic, queue: queue, to: ^uint64(0)})
}

// matchesHeader reports whether a record's position, type and time match the filter.
func (f *Filter) matchesHeader(h *codec.Header) bool {
	switch {
	case h.Position < f.From, f.To > 0 && h.Position >= f.To:
		return false
	case len(f.Types) > 0 && !f.hasType(h.Type):
		return false
	case !f.Since.IsZero() && h.WallMs < f.Since.UnixMilli(), !f.Until.IsZero() && h.WallMs >= f.Until.UnixMilli():
		return false
	}
	return true
}

// widerTypes has the type that also selects a record. GROUP thus covers every record that creates, changes or deletes a
// group, and MESSAGE covers every message, however it is stored.
var widerTypes = map[codec.Type]codec.Type{
	codec.TypeGroupRules: codec.TypeGroup, codec.TypeBlock: codec.TypeMessage, codec.TypeBlockCopy: codec.TypeCopy,
}

// hasType reports whether the filter selects type t.
func (f *Filter) hasType(t codec.Type) bool {
	wider, ok := widerTypes[t]
	return slices.Contains(f.Types, t) || ok && slices.Contains(f.Types, wider)
}

// matchesPlace reports whether a MESSAGE or COPY record can match, judging only by its assigned fields. This check
// avoids describing most messages.
func (f *Filter) matchesPlace(p *codec.MessagePlace, n *names) bool {
	switch {
	case f.ID != nil && p.ID != *f.ID, f.Group != "", f.Session != 0:
		return false
	case f.Queue != nil && p.Queue != *f.Queue, f.Offsets != nil && (p.Offset < f.Offsets.From || p.Offset > f.Offsets.To):
		return false
	}
	return f.Topic == "" || isNamed(n.topics, p.Topic, f.Topic)
}

// matchesLine reports whether a record that has passed matchesHeader also matches the rest of the filter.
func (f *Filter) matchesLine(l *Line, t *touched, n *names) bool {
	message := l.ID != ""
	switch {
	case f.ID != nil && l.ID != f.ID.String():
		return false
	case f.UniqueKey != "" && (!message || l.UniqueKey != f.UniqueKey), f.Key != "" && (!message || l.Key != f.Key):
		return false
	case f.Group != "" && !slices.ContainsFunc(t.groups, func(id uint32) bool { return isNamed(n.groups, id, f.Group) }):
		return false
	case f.Session != 0 && !slices.Contains(t.sessions, f.Session):
		return false
	}
	if f.Topic == "" && f.Queue == nil && f.Offsets == nil {
		return true
	}
	return slices.ContainsFunc(t.spans, func(s span) bool {
		switch {
		case f.Topic != "" && !isNamed(n.topics, s.topic, f.Topic):
			return false
		case f.Queue != nil && (s.anyQueue || s.queue != *f.Queue):
			return false
		case f.Offsets != nil && (s.anyQueue || s.to < f.Offsets.From || s.from > f.Offsets.To):
			return false
		}
		return true
	})
}

func isNamed(names map[uint32]string, id uint32, want string) bool {
	return names[id] == want || want[0] == '#' && want == fmt.Sprintf("#%d", id)
}
