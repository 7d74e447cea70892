package codec

// DeliverAtEnd is the number of leading bytes of a message payload that DeliverAt reads.
const DeliverAtEnd = messageFixedBytes + 8

// DeliverAt returns the fields DeliverAt, Calendar and Delayed of a message payload. It needs only the first
// DeliverAtEnd bytes.
func DeliverAt(payload []byte) (ms uint64, calendar, delayed bool) {
	if len(payload) < DeliverAtEnd || payload[1]&flagDeliverAt == 0 {
		return 0, false, false
	}
	return le.Uint64(payload[messageFixedBytes:]), payload[1]&flagCalendar != 0, true
}

// NoteDue writes the actual due time from p into the payload of a rescheduled message, because a COPY record has no
// other field for it. bornMs is when the message was first stored. The payload of a message that was not rescheduled
// stays unchanged.
func NoteDue(payload []byte, p *DelayedPlace, bornMs int64) {
	const storingMs = 1000 // a delay starts slightly later than the timestamp of its record
	asked, calendar, delayed := DeliverAt(payload)
	ms, flags := max(p.DueMs-bornMs, 0), byte(0)
	if p.Kind == DelayCalendar {
		ms, flags = p.DueMs, flagCalendar
	}
	if late := ms - int64(asked); !delayed || calendar == (flags != 0) && late >= 0 && late < storingMs {
		return
	}
	payload[1] = payload[1]&^flagCalendar | flags
	le.PutUint64(payload[messageFixedBytes:], uint64(ms))
}
