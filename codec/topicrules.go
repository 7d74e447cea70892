package codec

// TypeTopicRules changes the rules of a topic, or removes messages by them. It stands only in log segments of format
// version 5 and later.
const TypeTopicRules Type = 40

// QueueTrim removes messages of a queue: all below Begin, where the queue begins from then on. Of the messages that
// were copied forward, those below From stay as they are.
type QueueTrim struct {
	Queue       uint16
	From, Begin uint64
}

// QueueTrimBytes is what a QueueTrim takes of a record.
const QueueTrimBytes = 18

// TopicRules changes the rules of a topic (OpUpdate), or removes messages by them (OpPurge). What a group has not
// settled of these is dropped, but for messages that are leased or dead letters and have a copy.
type TopicRules struct {
	Op    Op
	ID    uint32
	Rules []Rule      // of OpUpdate: all that the topic has from then on, by number
	Trims []QueueTrim // of OpPurge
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

// TopicRulesRow is the rules of one topic, and what they have removed. It stands behind all topics.
type TopicRulesRow struct {
	ID      uint32
	Removed uint64 // messages
	Dropped uint64 // that groups had not settled: one for each group
	Rules   []Rule // by number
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
