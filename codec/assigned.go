package codec

// The records of assigned groups, since format version 6: each queue of a topic belongs to one session of the group.
const (
	// TypeJoin has a session take part in sharing a topic.
	TypeJoin Type = 67
	// TypeAssign gives queues to sessions.
	TypeAssign Type = 68
	// TypeCommit says how far a group has come.
	TypeCommit Type = 61
)

// The rows of shared topics, behind all sessions, since format version 6.
const (
	RowShare  RowKind = 27 // the queues that sessions own
	RowMember RowKind = 28 // of the share before: a session
)

// Join has a session take part in sharing the queues of a topic.
type Join struct {
	Session uint64
	Topic   uint32
}

// QueueOwner says to whom a queue belongs.
type QueueOwner struct {
	Queue   uint16
	Session uint64 // 0: nobody
	Claim   uint64 // names the ownership; grows
}

// QueueOwnerBytes is what one entry of Assign.Queues takes.
const QueueOwnerBytes = 18

// Assign gives queues of a topic to sessions of a group.
type Assign struct {
	Group, Topic uint32
	Queues       []QueueOwner
}

// Commit says that a group has done the messages of queues below some offsets.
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

// MemberRow is one session that takes part in the share before.
type MemberRow struct {
	Session uint64
}

func (r *MemberRow) Append(dst []byte) []byte { return le.AppendUint64(dst, r.Session) }

func (r *MemberRow) Decode(b []byte) error {
	f := fields{b: b}
	r.Session = f.u64()
	return f.end()
}
