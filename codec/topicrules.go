package codec

// TypeTopicRules changes the rules of a topic, or removes messages because of them. It needs format version 5.
const TypeTopicRules Type = 40

// QueueTrim removes the messages of a queue below Begin, which becomes its new beginning. Messages below From that were
// copied forward are not affected.
type QueueTrim struct {
	Queue       uint16
	From, Begin uint64
}

// QueueTrimBytes is the encoded size of a QueueTrim.
const QueueTrimBytes = 18

// TopicRules replaces the rules of a topic (OpUpdate), or removes messages because of them (OpPurge). Groups drop the
// removed messages that they have not finished, except leased messages and dead letters that have a copy.
type TopicRules struct {
	Op    Op
	ID    uint32
	Rules []Rule      // for OpUpdate: all rules of the topic, sorted by number
	Trims []QueueTrim // for OpPurge
}

func (r *TopicRules) Append(dst []byte) []byte {
	dst = appendRules(le.AppendUint32(append(dst, byte(r.Op)), r.ID), r.Rules)
	dst = le.AppendUint32(dst, uint32(len(r.Trims)))
	for _, x := range r.Trims {
		dst = le.AppendUint64(le.AppendUint64(le.AppendUint16(dst, x.Queue), x.From), x.Begin)
	}
	return dst
}

func (r *TopicRules) Decode(b []byte) error {
	f := fields{b: b}
	r.Op, r.ID = Op(f.u8()), f.u32()
	r.Rules = f.ruleList(r.Rules)
	r.Trims = r.Trims[:0]
	for n := f.count(QueueTrimBytes); n > 0; n-- {
		r.Trims = append(r.Trims, QueueTrim{f.u16(), f.u64(), f.u64()})
	}
	return f.end()
}

// TopicRulesRow holds the rules of one topic, and counts what they have removed. These rows follow all topics.
type TopicRulesRow struct {
	ID      uint32
	Removed uint64 // number of messages removed
	Dropped uint64 // removed messages that a group had not finished, counted once for each group
	Rules   []Rule // sorted by number
}

func (r *TopicRulesRow) Append(dst []byte) []byte {
	dst = le.AppendUint64(le.AppendUint64(le.AppendUint32(dst, r.ID), r.Removed), r.Dropped)
	return appendRules(dst, r.Rules)
}

func (r *TopicRulesRow) Decode(b []byte) error {
	f := fields{b: b}
	r.ID, r.Removed, r.Dropped = f.u32(), f.u64(), f.u64()
	r.Rules = f.ruleList(r.Rules)
	return f.end()
}
