package protocol

import (
	"encoding/binary"
	"iter"
)

var _ Body = (*SendAnswer)(nil)

// SendEntries yields the elements of SendRequest.Messages in the body of a SEND, up to MaxSendEntries. It lets the
// broker size up a request before decoding it. Only Decode checks that the elements are really there.
func SendEntries(body []byte) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		r := reader{b: body, body: "SEND request"}
		for range r.sendCount() {
			if !yield(r.long("message")) {
				return
			}
		}
	}
}

// sendCount reads the body of a SEND up to its first message.
func (r *reader) sendCount() int {
	r.take("fixed fields", 4+8+8)
	r.short("topic")
	return int(min(r.u32("messages"), MaxSendEntries))
}

// SendResultBytes is the length of one result in a SEND answer. Its layout is part of the wire format:
//
//	 0  u16  status
//	 2  u16  queue
//	 4  u64  offset
//	12       message id, 16 bytes
//	28  u64  handle
const SendResultBytes = 36

// AppendSendAnswerHead begins a SEND answer with n results. The caller then calls AppendSendResult n times.
func AppendSendAnswerHead(dst []byte, n int) []byte { return appendCount(dst, n) }

// AppendSendResult adds one result to a SEND answer.
func AppendSendResult(dst []byte, m *SendResult) []byte {
	dst, b := extend(dst, SendResultBytes)
	binary.LittleEndian.PutUint16(b[0:], uint16(m.Status))
	binary.LittleEndian.PutUint16(b[2:], m.Queue)
	binary.LittleEndian.PutUint64(b[4:], m.Offset)
	copy(b[12:28], m.MessageID[:])
	binary.LittleEndian.PutUint64(b[28:], m.Handle)
	return dst
}

// AppendRefusal ends a SEND answer with SendAnswer.Refusal. text must not be empty, and is truncated to MaxFieldBytes.
func AppendRefusal(dst []byte, text string) []byte { return appendText(dst, text) }

// AppendSendAnswerTail ends a SEND answer with the fields of m that follow Results. It omits those that are empty, from
// the end.
func AppendSendAnswerTail(dst []byte, m *SendAnswer) []byte {
	hasShards := len(m.Shards) > 0 || m.KeyQueues != 0
	hasDuplicates := len(m.Duplicates) > 0 || hasShards
	if m.Refusal != "" || hasDuplicates {
		dst = appendText(dst, m.Refusal)
	}
	if hasDuplicates {
		dst = appendCount(dst, len(m.Duplicates))
		for _, index := range m.Duplicates {
			dst = appendU32(dst, index)
		}
	}
	if hasShards {
		dst = appendCount(dst, len(m.Shards))
		for _, name := range m.Shards {
			dst = appendShort(dst, name)
		}
	}
	if m.KeyQueues != 0 {
		dst = binary.LittleEndian.AppendUint16(dst, m.KeyQueues)
	}
	return dst
}

func (m *SendAnswer) Append(dst []byte) []byte {
	dst = AppendSendAnswerHead(dst, len(m.Results))
	for i := range m.Results {
		dst = AppendSendResult(dst, &m.Results[i])
	}
	return AppendSendAnswerTail(dst, m)
}

func (m *SendAnswer) Decode(b []byte) error {
	r := reader{b: b, body: "SEND answer"}
	m.Results = resize(m.Results, r.count("results", SendResultBytes, MaxSendEntries))
	for i := range m.Results {
		row, result := r.take("results", SendResultBytes), &m.Results[i]
		result.Status = Status(binary.LittleEndian.Uint16(row))
		result.Queue = binary.LittleEndian.Uint16(row[2:])
		result.Offset = binary.LittleEndian.Uint64(row[4:])
		copy(result.MessageID[:], row[12:28])
		result.Handle = binary.LittleEndian.Uint64(row[28:])
	}
	m.readTail(&r)
	return r.done()
}

// readTail reads the fields that follow the results. The last one that is present must not be empty.
func (m *SendAnswer) readTail(r *reader) {
	m.Duplicates, m.Shards, m.KeyQueues = m.Duplicates[:0], m.Shards[:0], 0
	if len(r.b) == 0 {
		m.Refusal = ""
		return
	}
	endsAfter := func(field string, isEmpty bool) bool {
		if len(r.b) == 0 && isEmpty {
			r.fail(Invalid, field, 0, "is present but empty")
		}
		return len(r.b) == 0
	}
	if r.text("refusal", MaxFieldBytes, &m.Refusal); endsAfter("refusal", m.Refusal == "") {
		return
	}
	m.Duplicates = resize(m.Duplicates, r.count("duplicates", 4, MaxSendEntries))
	for i := range m.Duplicates {
		m.Duplicates[i] = r.u32("duplicates")
	}
	if endsAfter("duplicates", len(m.Duplicates) == 0) {
		return
	}
	m.Shards = resize(m.Shards, r.count("shards", 1, MaxShards))
	for i := range m.Shards {
		r.text("shards", MaxWireNameBytes, &m.Shards[i])
	}
	if endsAfter("shards", len(m.Shards) == 0) {
		return
	}
	m.KeyQueues = r.u16("key queues")
	endsAfter("key queues", m.KeyQueues == 0)
}
