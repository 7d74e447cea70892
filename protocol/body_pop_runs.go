package protocol

import "encoding/binary"

// runMemberBytes is the length of one member in a POP answer. Its layout is part of the wire format:
//
//	0  u32  record offset
//	4  u32  record length
//	8  u8   row
//	9       tail, ReceiptTailBytes
const runMemberBytes = 9 + ReceiptTailBytes

// RunMember is a message of a POP answer that has no row of its own. Its lease has the token, the times and the counts
// of an earlier message's row, and no checkpoint. Its receipt is that of the row, with Tail as its last bytes.
type RunMember struct {
	RecordOffset uint32 // as in LeaseRow
	RecordLength uint32
	Row          uint8  // index in PopAnswer.Rows; it never decreases from one member to the next
	Tail         []byte // ReceiptTailBytes long
}

// AppendRunMember adds a member to a POP answer, after its records and the u32 count of its members. The caller must fill
// tail, which is the end of the result.
func AppendRunMember(dst []byte, row uint8, record RecordRange) (_, tail []byte) {
	dst, b := extend(dst, runMemberBytes)
	binary.LittleEndian.PutUint32(b, record.Offset)
	binary.LittleEndian.PutUint32(b[4:], record.Length)
	b[8] = row
	return dst, b[9:]
}

func (m *PopAnswer) appendMembers(dst []byte) []byte {
	if len(m.Members) > 0 {
		dst = appendCount(dst, len(m.Members))
	}
	for _, x := range m.Members {
		var tail []byte
		dst, tail = AppendRunMember(dst, x.Row, RecordRange{x.RecordOffset, x.RecordLength})
		copy(tail, x.Tail[:ReceiptTailBytes])
	}
	return dst
}

func (m *PopAnswer) readMembers(r *reader) {
	r.list, m.Members = "", m.Members[:0]
	if len(r.b) == 0 {
		return
	}
	n := r.count("members", runMemberBytes, MaxPopMessages)
	if n == 0 || len(m.Rows)+n > MaxPopMessages {
		r.fail(Invalid, "members", 0, "%d members beside %d rows", n, len(m.Rows))
		return
	}
	m.Members = resize(m.Members, n)
	members, previous := r.take("members", n*runMemberBytes), uint8(0)
	for i := range m.Members {
		r.entry("members", i)
		b, x := members[i*runMemberBytes:][:runMemberBytes:runMemberBytes], &m.Members[i]
		x.RecordOffset, x.RecordLength = binary.LittleEndian.Uint32(b), binary.LittleEndian.Uint32(b[4:])
		x.Row, x.Tail = b[8], b[9:]
		if x.Row < previous || int(x.Row) >= len(m.Rows) {
			r.fail(Invalid, "row", 0, "%d after %d, with %d rows", x.Row, previous, len(m.Rows))
		}
		r.checkRecordRange("record", x.RecordOffset, x.RecordLength, len(m.Records))
		previous = x.Row
	}
}
