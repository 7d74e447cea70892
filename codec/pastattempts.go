package codec

// RowPastAttempts is a PastAttemptsRow. It follows all subscriptions, and needs format version 9.
const RowPastAttempts RowKind = 74

// MaxPastAttemptsRow is the maximum number of messages in a PastAttemptsRow.
const MaxPastAttemptsRow = 2048

// PastAttempts counts the attempts at a finished message, and locates their records in the log.
type PastAttempts struct {
	Sub      uint32
	Queue    uint16
	Offset   uint64
	Newest   uint64 // position of the record with the newest attempt, or 0
	Attempts uint16
	Failures uint8
	Expiries uint8
	Losses   uint8
}

const pastAttemptsBytes = 27

// PastAttemptsRow holds the attempts at finished messages of any subscriptions.
type PastAttemptsRow struct {
	Messages []PastAttempts
}

func (r *PastAttemptsRow) Append(dst []byte) []byte {
	dst = le.AppendUint32(dst, uint32(len(r.Messages)))
	for i := range r.Messages {
		m := &r.Messages[i]
		dst = le.AppendUint16(le.AppendUint32(dst, m.Sub), m.Queue)
		dst = le.AppendUint64(le.AppendUint64(dst, m.Offset), m.Newest)
		dst = append(le.AppendUint16(dst, m.Attempts), m.Failures, m.Expiries, m.Losses)
	}
	return dst
}

func (r *PastAttemptsRow) Decode(b []byte) error {
	f := fields{b: b}
	r.Messages = r.Messages[:0]
	for n := f.count(pastAttemptsBytes); n > 0; n-- {
		r.Messages = append(r.Messages,
			PastAttempts{f.u32(), f.u16(), f.u64(), f.u64(), f.u16(), f.u8(), f.u8(), f.u8()})
	}
	return f.end()
}
