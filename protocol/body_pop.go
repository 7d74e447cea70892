package protocol

import (
	"encoding/binary"
	"fmt"
)

var (
	_ Body = (*PopAnswer)(nil)
	_ Body = (*PeekAnswer)(nil)
)

// The layout of a POP answer, which is part of the wire format. The records come last, so that the broker can read them
// from its log directly into the frame.
//
//	 0  u64  leased
//	 8  u64  waiting
//	16  u32  rows
//	20       rows of LeaseRowBytes each:
//	           0  u32  record offset
//	           4  u32  record length
//	           8  u64  token
//	          16  u32  attempt
//	          20  u32  remaining ms
//	          24  u32  budget ms
//	          28  u16  renewals left
//	          30  u16  length of the checkpoint
//	          32  u8   failures
//	          33  u8   expiries
//	          34  u8   session losses
//	          35  u8   step flags; zero without FeatureSteps
//	          36       receipt, ReceiptBytes
//	         checkpoints of the rows, in their order, without gaps
//	    u32  length of the records
//	         records
//	         with FeatureRuns, if there are any: a list of members; see RunMember
const (
	LeaseRowBytes = 36 + ReceiptBytes

	popHeadBytes  = 20
	peekHeadBytes = 20
	// RecordRangeBytes is the length of a row of a PEEK answer.
	RecordRangeBytes = 8
)

// PopAnswerHeadBytes returns the number of bytes before the records in a POP answer, given the number of rows and the
// total length of their checkpoints.
func PopAnswerHeadBytes(rows, checkpointBytes int) int {
	return popHeadBytes + rows*LeaseRowBytes + checkpointBytes + 4
}

// PopCheckpointsAt returns the offset of the checkpoints in a POP answer with that many rows.
func PopCheckpointsAt(rows int) int { return popHeadBytes + rows*LeaseRowBytes }

// PutPopAnswerHead writes the fixed fields of a POP answer to body, which must be at least PopAnswerHeadBytes long. The
// caller writes the rows with PutLeaseRow, copies the checkpoints to PopCheckpointsAt, and appends recordsLen bytes of
// records.
func PutPopAnswerHead(body []byte, leased, waiting uint64, rows, checkpointBytes int, recordsLen uint32) {
	binary.LittleEndian.PutUint64(body[0:], leased)
	binary.LittleEndian.PutUint64(body[8:], waiting)
	binary.LittleEndian.PutUint32(body[16:], uint32(rows))
	binary.LittleEndian.PutUint32(body[PopAnswerHeadBytes(rows, checkpointBytes)-4:], recordsLen)
}

// PutLeaseRow writes row i of a POP answer. It writes the length of the checkpoint, but not its data. It panics if the
// receipt is not ReceiptBytes long or the checkpoint is too long.
func PutLeaseRow(body []byte, i int, row *LeaseRow) {
	if len(row.Receipt) != ReceiptBytes || len(row.Checkpoint) > MaxCheckpointBytes {
		panic(fmt.Sprintf("protocol: lease row with a receipt of %d bytes and a checkpoint of %d", len(row.Receipt), len(row.Checkpoint)))
	}
	b := body[popHeadBytes+i*LeaseRowBytes:][:LeaseRowBytes]
	binary.LittleEndian.PutUint32(b[0:], row.RecordOffset)
	binary.LittleEndian.PutUint32(b[4:], row.RecordLength)
	binary.LittleEndian.PutUint64(b[8:], row.Token)
	binary.LittleEndian.PutUint32(b[16:], row.Attempt)
	binary.LittleEndian.PutUint32(b[20:], row.RemainingMs)
	binary.LittleEndian.PutUint32(b[24:], row.BudgetMs)
	binary.LittleEndian.PutUint16(b[28:], row.RenewalsLeft)
	binary.LittleEndian.PutUint16(b[30:], uint16(len(row.Checkpoint)))
	b[32], b[33], b[34], b[35] = row.Failures, row.Expiries, row.SessionLosses, byte(row.Steps)
	copy(b[36:], row.Receipt)
}

// PutLeaseTerms overwrites the remaining time, the budget and the renewals left in row i of a POP answer.
func PutLeaseTerms(body []byte, i int, remainingMs, budgetMs uint32, renewalsLeft uint16) {
	b := body[popHeadBytes+i*LeaseRowBytes:][:LeaseRowBytes]
	binary.LittleEndian.PutUint32(b[20:], remainingMs)
	binary.LittleEndian.PutUint32(b[24:], budgetMs)
	binary.LittleEndian.PutUint16(b[28:], renewalsLeft)
}

// LeaseRowReceipt returns the bytes of body that hold the receipt of row i. The caller may build the receipt there and
// pass that slice to PutLeaseRow.
func LeaseRowReceipt(body []byte, i int) []byte {
	at := popHeadBytes + i*LeaseRowBytes + 36
	return body[at : at+ReceiptBytes : at+ReceiptBytes]
}

func (m *PopAnswer) Append(dst []byte) []byte {
	checkpoints := 0
	for i := range m.Rows {
		checkpoints += len(m.Rows[i].Checkpoint)
	}
	dst, body := extend(dst, PopAnswerHeadBytes(len(m.Rows), checkpoints))
	PutPopAnswerHead(body, m.Leased, m.Waiting, len(m.Rows), checkpoints, uint32(len(m.Records)))
	at := PopCheckpointsAt(len(m.Rows))
	for i := range m.Rows {
		PutLeaseRow(body, i, &m.Rows[i])
		at += copy(body[at:], m.Rows[i].Checkpoint)
	}
	return m.appendMembers(append(dst, m.Records...))
}

func (m *PopAnswer) Decode(b []byte) error {
	r := reader{b: b, body: "POP answer"}
	m.Leased = r.u64("leased")
	m.Waiting = r.u64("waiting")
	m.Rows = resize(m.Rows, r.count("rows", LeaseRowBytes, MaxPopMessages))
	rows := r.take("rows", len(m.Rows)*LeaseRowBytes)
	for i := range m.Rows {
		r.entry("rows", i)
		b, row := rows[i*LeaseRowBytes:][:LeaseRowBytes], &m.Rows[i]
		row.RecordOffset = binary.LittleEndian.Uint32(b[0:])
		row.RecordLength = binary.LittleEndian.Uint32(b[4:])
		row.Token = binary.LittleEndian.Uint64(b[8:])
		row.Attempt = binary.LittleEndian.Uint32(b[16:])
		row.RemainingMs = binary.LittleEndian.Uint32(b[20:])
		row.BudgetMs = binary.LittleEndian.Uint32(b[24:])
		row.RenewalsLeft = binary.LittleEndian.Uint16(b[28:])
		row.Failures, row.Expiries, row.SessionLosses = b[32], b[33], b[34]
		if row.Steps = StepFlags(b[35]); row.Steps&^knownStepFlags != 0 {
			r.fail(Invalid, "step flags", 0, "have an unknown bit")
		}
		row.Receipt = b[36:LeaseRowBytes:LeaseRowBytes]
		row.Checkpoint = r.bytes("checkpoint", int(binary.LittleEndian.Uint16(b[30:])), MaxCheckpointBytes)
	}
	r.list = ""
	m.Records = r.long("records")
	for i := range m.Rows {
		r.entry("rows", i)
		r.checkRecordRange("record", m.Rows[i].RecordOffset, m.Rows[i].RecordLength, len(m.Records))
	}
	m.readMembers(&r)
	return r.done()
}

// checkRecordRange checks that a row's record is within the answer's record bytes.
func (r *reader) checkRecordRange(field string, offset, length uint32, records int) {
	if uint64(offset)+uint64(length) > uint64(records) {
		r.fail(Invalid, field, 0, "%d bytes at %d of %d", length, offset, records)
	}
}

// Record returns the log record of row i.
func (m *PopAnswer) Record(i int) []byte {
	row := &m.Rows[i]
	return m.Records[row.RecordOffset:][:row.RecordLength:row.RecordLength]
}

// PeekAnswerHeadBytes returns the number of bytes before the records in a PEEK answer with that many rows.
func PeekAnswerHeadBytes(rows int) int { return peekHeadBytes + rows*RecordRangeBytes + 4 }

// PutPeekAnswerHead writes everything that precedes the records of a PEEK answer to body.
func PutPeekAnswerHead(body []byte, begin, end uint64, rows []RecordRange, recordsLen uint32) {
	binary.LittleEndian.PutUint64(body[0:], begin)
	binary.LittleEndian.PutUint64(body[8:], end)
	binary.LittleEndian.PutUint32(body[16:], uint32(len(rows)))
	b := body[peekHeadBytes:]
	for _, row := range rows {
		binary.LittleEndian.PutUint32(b[0:], row.Offset)
		binary.LittleEndian.PutUint32(b[4:], row.Length)
		b = b[RecordRangeBytes:]
	}
	binary.LittleEndian.PutUint32(b, recordsLen)
}

func (m *PeekAnswer) Append(dst []byte) []byte {
	dst, body := extend(dst, PeekAnswerHeadBytes(len(m.Rows)))
	PutPeekAnswerHead(body, m.Begin, m.End, m.Rows, uint32(len(m.Records)))
	return append(dst, m.Records...)
}

// records reads the rows and the log records at the end of an answer.
func (r *reader) records(rows []RecordRange, most int) ([]RecordRange, []byte) {
	rows = resize(rows, r.count("rows", RecordRangeBytes, most))
	for i := range rows {
		r.entry("rows", i)
		rows[i].Offset = r.u32("offset")
		rows[i].Length = r.u32("length")
	}
	r.list = ""
	records := r.long("records")
	for i := range rows {
		r.entry("rows", i)
		r.checkRecordRange("record", rows[i].Offset, rows[i].Length, len(records))
	}
	return rows, records
}

func (m *PeekAnswer) Decode(b []byte) error {
	r := reader{b: b, body: "PEEK answer"}
	m.Begin = r.u64("begin")
	m.End = r.u64("end")
	m.Rows, m.Records = r.records(m.Rows, MaxPeekMessages)
	return r.done()
}

// Record returns the log record of row i.
func (m *PeekAnswer) Record(i int) []byte {
	row := m.Rows[i]
	return m.Records[row.Offset:][:row.Length:row.Length]
}
