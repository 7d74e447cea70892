package codec

// Records of assigned groups, in which each queue of a topic belongs to one session. They need format version 6.
const (
	// TypeJoin adds a session to those that share the queues of a topic.
	TypeJoin Type = 67
	// TypeAssign assigns queues to sessions.
	TypeAssign Type = 68
	// TypeCommit stores the offsets up to which a group has finished.
	TypeCommit Type = 61
)

// Rows of assigned groups. They follow all sessions, and need format version 6.
const (
	RowShare  RowKind = 27 // an Assign with the queues that a group's sessions own in one topic
	RowMember RowKind = 28 // a session that shares the topic of the preceding RowShare
)

// Join adds a session to those that share the queues of a topic.
type Join struct {
	Session uint64
	Topic   uint32
}

// QueueOwner names the session that owns a queue.
type QueueOwner struct {
	Queue   uint16
	Session uint64 // 0 if the queue has no owner
	Claim   uint64 // identifies this period of ownership; always increases
}

// QueueOwnerBytes is the encoded size of a QueueOwner.
const QueueOwnerBytes = 18

// Assign assigns queues of a topic to sessions of a group.
type Assign struct {
	Group, Topic uint32
	Queues       []QueueOwner
}

// Commit records that a group has finished all messages below the given offset of each listed queue.
type Commit struct {
	Sub    uint32
	Queues []NewStart
}

func (r *Join) Append(dst []byte) []byte {
	return le.AppendUint32(le.AppendUint64(dst, r.Session), r.Topic)
}

func (r *Join) Decode(b []byte) error {
	f := fields{b: b}
	r.Session, r.Topic = f.u64(), f.u32()
	return f.end()
}

func (r *Assign) Append(dst []byte) []byte {
	dst = le.AppendUint32(le.AppendUint32(dst, r.Group), r.Topic)
	dst = le.AppendUint32(dst, uint32(len(r.Queues)))
	for _, q := range r.Queues {
		dst = le.AppendUint64(le.AppendUint64(le.AppendUint16(dst, q.Queue), q.Session), q.Claim)
	}
	return dst
}

func (r *Assign) Decode(b []byte) error {
	f := fields{b: b}
	r.Group, r.Topic = f.u32(), f.u32()
	r.Queues = r.Queues[:0]
	for n := f.count(QueueOwnerBytes); n > 0; n-- {
		r.Queues = append(r.Queues, QueueOwner{f.u16(), f.u64(), f.u64()})
	}
	return f.end()
}

func (r *Commit) Append(dst []byte) []byte {
	dst = le.AppendUint32(le.AppendUint32(dst, r.Sub), uint32(len(r.Queues)))
	for _, q := range r.Queues {
		dst = le.AppendUint64(le.AppendUint16(dst, q.Queue), q.Next)
	}
	return dst
}

func (r *Commit) Decode(b []byte) error {
	f := fields{b: b}
	r.Sub = f.u32()
	r.Queues = r.Queues[:0]
	for n := f.count(NewStartBytes); n > 0; n-- {
		r.Queues = append(r.Queues, NewStart{f.u16(), f.u64()})
	}
	return f.end()
}

// MemberRow is one of the sessions that share the topic of the preceding RowShare.
type MemberRow struct {
	Session uint64
}

func (r *MemberRow) Append(dst []byte) []byte { return le.AppendUint64(dst, r.Session) }

func (r *MemberRow) Decode(b []byte) error {
	f := fields{b: b}
	r.Session = f.u64()
	return f.end()
}
