package codec

// DeliverAtEnd is how much of an encoded message DeliverAt needs.
const DeliverAtEnd = messageFixedBytes + 8

// DeliverAt reads the fields DeliverAt, Calendar and Delayed of an encoded message, or of its beginning.
func DeliverAt(payload []byte) (ms uint64, calendar, delayed bool) {
	if len(payload) < DeliverAtEnd || payload[1]&flagDeliverAt == 0 {
		return 0, false, false
	}
	return le.Uint64(payload[messageFixedBytes:]), payload[1]&flagCalendar != 0, true
}

// NoteDue has an encoded message that was stored at bornMs name the time at which it was due by p, if it was
// rescheduled. A COPY has no other place for that.
func NoteDue(payload []byte, p *DelayedPlace, bornMs int64) {
	const storingMs = 1000 // a delay begins a moment behind the stamp of its record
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
