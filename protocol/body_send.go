package protocol

import "encoding/binary"

var _ Body = (*SendAnswer)(nil)

// SendCount returns the number of messages that the body of a SEND declares, capped at MaxSendEntries. It lets the
// broker size up a request before decoding it. Only Decode checks that the messages are really there.
func SendCount(body []byte) int {
	r := reader{b: body, body: "SEND request"}
	return r.sendCount()
}

// SendCountOf is like SendCount, but counts only the encoded messages for which matches returns true.
func SendCountOf(body []byte, matches func(message []byte) bool) (n int) {
	r := reader{b: body, body: "SEND request"}
	for range r.sendCount() {
		if matches(r.long("message")) {
			n++
		}
	}
	return n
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

// AppendSendAnswerTail ends a SEND answer with SendAnswer.Refusal, Duplicates and Shards. Each may be empty.
func AppendSendAnswerTail(dst []byte, refusal string, duplicates []uint32, shards []string) []byte {
	if refusal != "" || len(duplicates)+len(shards) > 0 {
		dst = appendText(dst, refusal)
	}
	if len(duplicates)+len(shards) > 0 {
		dst = appendCount(dst, len(duplicates))
		for _, index := range duplicates {
			dst = appendU32(dst, index)
		}
	}
	if len(shards) > 0 {
		dst = appendCount(dst, len(shards))
		for _, name := range shards {
			dst = appendShort(dst, name)
		}
	}
	return dst
}

func (m *SendAnswer) Append(dst []byte) []byte {
	dst = AppendSendAnswerHead(dst, len(m.Results))
	for i := range m.Results {
		dst = AppendSendResult(dst, &m.Results[i])
	}
	return AppendSendAnswerTail(dst, m.Refusal, m.Duplicates, m.Shards)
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
	m.Duplicates, m.Shards = m.Duplicates[:0], m.Shards[:0]
	if len(r.b) == 0 {
		m.Refusal = ""
	} else if r.text("refusal", MaxFieldBytes, &m.Refusal); len(r.b) > 0 {
		if m.Duplicates = resize(m.Duplicates, r.count("duplicates", 4, MaxSendEntries)); len(m.Duplicates)+len(r.b) == 0 {
			r.fail(Invalid, "duplicates", 0, "is present but empty")
		}
		for i := range m.Duplicates {
			m.Duplicates[i] = r.u32("duplicates")
		}
		if len(r.b) > 0 {
			if m.Shards = resize(m.Shards, r.count("shards", 1, MaxShards)); len(m.Shards) == 0 {
				r.fail(Invalid, "shards", 0, "is present but empty")
			}
			for i := range m.Shards {
				r.text("shards", MaxWireNameBytes, &m.Shards[i])
			}
		}
	} else if m.Refusal == "" {
		r.fail(Invalid, "refusal", 0, "is present but empty")
	}
	return r.done()
}
