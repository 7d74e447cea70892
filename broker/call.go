package broker

import (
	"cmp"
	"strings"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/internal/actionlog"
	"github.com/leasemq/leasemq/protocol"
)

// call is what is known of a request from its frame to its answer. Each begins in Loop.begin and ends in Loop.end,
// whatever its type and wherever its answer is made. What is counted, limited or allowed by type belongs there.
type call struct {
	code    protocol.Opcode
	request uint64           // its id on the connection
	size    int              // bytes of its frame
	began   time.Duration    // on the monotonic clock, when its network read was taken up
	action  *actionlog.Entry // for the log of actions; nil: it is none, or is noted
	// underWay counts it, for a limit of its user; nil: none does.
	underWay *usage
}

// begin takes up a request, unless its client has more of them open than it was granted.
func (l *Loop) begin(c *connState, h protocol.Header, body []byte) (call, bool) {
	size := protocol.HeaderBytes + len(body)
	used := c.used(h.Opcode)
	if *used > 0 && *used+size > l.e.limits.CreditBytes {
		c.peer.Fail(protocol.FlowViolation, "more unanswered request bytes than HELLO granted")
		return call{}, false
	}
	*used += size
	if l.readAt == 0 {
		l.readAt = l.e.clock.Mono()
	}
	r := call{code: h.Opcode, request: h.RequestID, size: size, began: cmp.Or(c.refusedAt, l.readAt)}
	c.refusedAt = 0
	return r, true
}

// undo is for a request that there is no room for. It begins again later.
func (l *Loop) undo(c *connState, r *call) {
	*c.used(r.code) -= r.size
	c.refusedAt, c.paid = r.began, true
	r.notUnderWay()
}

// end notes the answer of a request, which the connection's output has; no frame: there was nobody to answer.
func (l *Loop) end(c *connState, r *call, frame []byte) {
	l.e.noteAction(r, frame)
	*c.used(r.code) -= r.size
	r.notUnderWay()
	if l.answerAt == 0 {
		l.answerAt = l.e.clock.Mono()
	}
	s := &l.calls[r.code]
	s.count.Add(1)
	s.received.Add(uint64(r.size))
	s.us.Add(uint64(max(l.answerAt-r.began, 0) / time.Microsecond))
	if len(frame) == 0 {
		s.unanswered.Add(1)
		return
	}
	s.sent.Add(uint64(len(frame)))
	if status := protocol.StatusOf(frame); status != protocol.OK && status != protocol.Empty {
		s.refused.Add(1)
		l.refusals[status].Add(1)
	}
}

// endUnread is end for a request whose connection is closed. answer makes the frame that nobody gets.
func (l *Loop) endUnread(c *connState, r *call, answer func() []byte) {
	if r.action != nil {
		l.e.noteAction(r, answer())
	}
	l.end(c, r, nil)
}

// callCounts counts the requests of one type that have ended in one event loop, which alone writes it.
type callCounts struct {
	count      atomic.Uint64
	refused    atomic.Uint64 // answered neither OK nor EMPTY
	unanswered atomic.Uint64 // their connection was closed before
	us         atomic.Uint64 // from the read of the request to its answer, in all
	received   atomic.Uint64 // bytes
	sent       atomic.Uint64 // bytes
}

// callStats adds the figures of each type of request that there was.
func (e *section) callStats(add func(string, uint64)) {
	for _, code := range protocol.Opcodes() {
		var sum [6]uint64
		for _, l := range e.loops {
			s := &l.calls[code]
			for i, v := range [...]*atomic.Uint64{&s.count, &s.refused, &s.unanswered, &s.us, &s.received, &s.sent} {
				sum[i] += v.Load()
			}
		}
		if sum[0] == 0 {
			continue
		}
		name := "requests_" + strings.ToLower(code.String())
		for i, what := range [...]string{"", "_refused", "_unanswered", "_us_total", "_bytes_received", "_bytes_sent"} {
			add(name+what, sum[i])
		}
	}
	for _, status := range protocol.Statuses() {
		var sum uint64
		for _, l := range e.loops {
			sum += l.refusals[status].Load()
		}
		if sum > 0 {
			add("requests_refused_"+strings.ToLower(status.String()), sum)
		}
	}
}
