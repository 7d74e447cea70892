package broker

import (
	"github.com/leasemq/leasemq/protocol"
)

// A POP from its frame until it is decided or waits.

func readPop(l *Loop, o *op, b []byte) error {
	if o.popRequest == nil {
		o.popRequest = new(protocol.PopRequest)
	}
	if err := o.popRequest.Decode(b); err != nil {
		return err
	}
	if err := o.popRequest.ValidateWith(o.conn.features); err != nil {
		return err
	}
	l.preparePop(o)
	return nil
}

// popCall decides a POP, or has it wait.
func (e *section) popCall(o *op) {
	if o.parked = !e.pop(o); !o.parked && o.pop.status != protocol.OK && o.pop.status != protocol.Empty {
		o.status, o.why = o.pop.status, o.pop.refusal
	}
}

func (l *Loop) preparePop(o *op) {
	r := o.popRequest
	l.touch(o.conn, r.Session)
	o.conn.look()
	maxBytes := int(r.MaxBytes)
	if maxBytes == 0 || maxBytes > protocol.MaxPopBytes {
		maxBytes = protocol.MaxPopBytes
	}
	o.pop = l.newWaiter()
	*o.pop = waiter{
		call: o.call, conn: o.conn, session: r.Session,
		max: int(r.Max), askedBytes: maxBytes, awaitMs: int64(r.AwaitMs),
		slot: r.Slot, lost: r.PreviousLost, sequence: r.Sequence,
		lengthOpen: r.InvisibleMs == 0,
		result:     popResult{rows: o.pop.result.rows[:0], terms: o.pop.result.terms[:0], lengths: o.pop.result.lengths[:0]},
	}
}

func (l *Loop) newWaiter() *waiter {
	if n := len(l.idle); n > 0 {
		w := l.idle[n-1]
		l.idle = l.idle[:n-1]
		return w
	}
	return &waiter{}
}

// recycle takes back an answered pop that nobody else knows.
func (l *Loop) recycle(w *waiter) {
	if len(l.idle) < 64 {
		l.idle = append(l.idle, w)
	}
}
