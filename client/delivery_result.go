package client

import (
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/leasemq/leasemq/protocol"
)

const (
	// MaxResultBytes is the maximum size of a result.
	MaxResultBytes = protocol.MaxResultBytes
	// MaxOutputBytes is the maximum size of the output of one attempt.
	MaxOutputBytes = protocol.MaxOutputBytes
)

// reply is what a handler has produced for the sender of a message. It moves to the new lease after a reclaim.
type reply struct {
	mu       sync.Mutex // taken after Session.mu
	kind     protocol.ResultKind
	result   []byte // the data, or why it was discarded; replaced, but never changed
	origin   []byte // the encoded protocol.Origin of the result, or nil
	output   []byte // only grows, until reviseOutput replaces it
	revision uint32 // counts those replacements
	produced int    // the length of output, plus the bytes that Emit has refused
	forced   error  // see Delivery.forceOutcome

	steps    stepOutputs
	bookings bookingGrants // it has a lock of its own

	bodyHash        *[16]byte                // set by Delivery.borrowBody, or nil
	isLastTry       func() (isLast, ok bool) // see deliveryInternals.FollowLastTries
	excusedFailures atomic.Int32             // see clienthook.StepTries; it needs no lock
}

// ensureReply returns the reply of d, and creates it if necessary.
func (d *Delivery) ensureReply() *reply {
	if d.reply.Load() == nil {
		d.reply.CompareAndSwap(nil, new(reply))
	}
	return d.reply.Load()
}

// SetResult attaches up to MaxResultBytes (256 KiB) to the message's ack, for Client.Wait to return. The broker stores
// the result in the same record as the ack, so only the holder whose ack is accepted can store one. If the attempt fails,
// the result is not stored. SetResult copies data, and replaces the result of an earlier call. With Session.Pop, ack the
// message with Session.Ack, because AckReceipts sends no results.
//
// A larger result is not an error, because a retry would repeat finished work. SetResult discards it and logs a warning,
// and waiters get ErrResultLost with the reason.
//
// Errors: ErrNotLeased in RunAssigned.
func (d *Delivery) SetResult(data []byte) error {
	if d.turn != nil {
		return notLeased(protocol.OpFinish)
	}
	if most := d.resultLimit(); len(data) > most {
		reason := fmt.Sprintf("the result has %d bytes, but the limit is %d: store it elsewhere and return its name", len(data), most)
		d.discardResult(reason)
		d.logger().Warn("a job is acked if it succeeds, but its result is discarded", "topic", d.Topic, "message", d.ID, "error", reason)
		return nil
	}
	d.ensureReply().setResult(protocol.ResultStored, slices.Clone(data), d.origin())
	return nil
}

// discardResult reports that the handler has a result that it cannot deliver, for example because it cannot be encoded.
// If the message is acked, waiters get ErrResultLost with the first 255 bytes of reason. It replaces the
// result of an earlier SetResult.
func (d *Delivery) discardResult(reason string) {
	d.ensureReply().setResult(protocol.ResultLost, []byte(reasonText(reason)), d.origin())
}

// origin returns what a result of d remembers of its message, or nil if that cannot be read.
func (d *Delivery) origin() []byte {
	if d.session == nil { // a handler's unit test has built the Delivery
		return nil
	}
	r := d.ensureReply()
	r.mu.Lock()
	hash := r.bodyHash
	r.mu.Unlock()
	if hash == nil {
		body, err := d.Body()
		if err != nil {
			return nil
		}
		hash = new(protocol.HashOfBody(body))
	}
	o := protocol.Origin{BodyHash: *hash, Tag: d.Tag()}
	o.Token, _ = d.Property(protocol.TokenProperty)
	return o.Encode()
}

// borrowBody is Body for a handler that does not keep a large body in memory. It hashes such a body at once, because
// many jobs can end together, and each would otherwise expand its body again for its result.
func (d *Delivery) borrowBody() ([]byte, error) {
	d.unpinBody()
	body, err := d.Body()
	if err == nil && d.hasLargeCompressedBody() {
		r, hash := d.ensureReply(), protocol.HashOfBody(body)
		r.mu.Lock()
		r.bodyHash = &hash
		r.mu.Unlock()
	}
	return body, err
}

func (r *reply) setResult(kind protocol.ResultKind, data, origin []byte) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.kind, r.result, r.origin = kind, data, origin
}

// isEmpty reports whether r, which may be nil, has neither a result nor output.
func (r *reply) isEmpty() bool {
	if r == nil {
		return true
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.kind == protocol.ResultNone && r.produced == 0 && !r.isIncomplete()
}

// resultLimit returns the size of the largest result that the broker would store.
func (d *Delivery) resultLimit() int {
	if d.session == nil { // a handler's unit test has built the Delivery
		return MaxResultBytes
	}
	return min(MaxResultBytes, d.session.client.link.limits.Load().body)
}

func (d *Delivery) logger() *slog.Logger {
	switch {
	case d.run != nil:
		return d.run.opts.Logger
	case d.session != nil:
		return d.session.client.Logger()
	}
	return slog.Default()
}

// finishEntry is an entry of a FINISH with its origin.
type finishEntry struct {
	protocol.FinishEntry
	origin []byte
}

func (x *finishEntry) dataBytes() int { return len(x.Result) + len(x.origin) }

// finishEntries returns the entries of a FINISH that replaces the ACK of leases with the given entries, or nil if no
// lease has a result or output.
func finishEntries(entries []protocol.AckEntry, leases []*Delivery) []finishEntry {
	if !slices.ContainsFunc(leases, func(d *Delivery) bool { return !d.reply.Load().isEmpty() }) {
		return nil
	}
	list := make([]finishEntry, len(entries))
	for i := range list {
		x := &list[i]
		x.Receipt, x.Duplicate = entries[i].Receipt, entries[i].Duplicate
		if r := leases[i].reply.Load(); r != nil {
			r.mu.Lock()
			x.ResultKind, x.Result, x.OutputBytes, x.origin = r.kind, r.result, uint32(r.produced), r.origin
			if r.isIncomplete() {
				x.OutputBytes = MaxOutputBytes + 1
			}
			r.mu.Unlock()
		}
	}
	return list
}

// beginWithReplies is like begin, but also sends the results of leases, which has one element for each entry.
func (p *PendingAck) beginWithReplies(s *Session, entries []protocol.AckEntry, leases []*Delivery) {
	list, lim := finishEntries(entries, leases), s.client.link.limits.Load()
	if list == nil {
		p.begin(s, entries)
		return
	}
	p.session = s
	list, p.refused = splitRefused(list, func(x *finishEntry) error { return checkReceipt(protocol.OpAck, x.Receipt) })
	p.run = settleRun{session: s, op: protocol.OpFinish, results: make([]SettleResult, len(list))}
	p.run.sharesWrite = p.sharesWrite
	p.run.partEnd = func(from int) (to int) {
		room := min(protocol.MaxBatchDataBytes, lim.body) - list[from].dataBytes()
		for to = from + 1; to < len(list) && list[to].dataBytes() <= room; to++ {
			room -= list[to].dataBytes()
		}
		return to
	}
	plain, origins := make([]protocol.FinishEntry, len(list)), make([][]byte, len(list))
	for i := range list {
		plain[i], origins[i] = list[i].FinishEntry, list[i].origin
	}
	p.run.version3Bytes = func(from, to int) int { return protocol.OriginsBytes(origins[from:to]) }
	p.run.begin(func(dst []byte, from, to int) []byte {
		request := protocol.FinishRequest{Session: s.id, Entries: plain[from:to], Origins: origins[from:to]}
		return request.Append(dst)
	})
}
