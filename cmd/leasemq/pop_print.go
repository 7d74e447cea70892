package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"syscall"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/text/plaintext"
)

// maxBufferedText is the amount of buffered output at which it is written, even in the middle of a batch.
const maxBufferedText = 64 << 10

// writtenBatch is a batch that was written to a pipe, whose reader may not have used all its messages. end is the
// offset in the output at which the batch ends.
type writtenBatch struct {
	batch *client.Batch
	end   int64
}

// take prints the messages of a batch and begins the ack of those that were used. It returns how many messages it
// processed. It leaves the rest to be delivered again, for example because their leases have expired.
func (p *popping) take(ctx context.Context, batch *client.Batch) (int, error) {
	if p.pipe != nil {
		n, err := p.takePiped(ctx, batch.Deliveries)
		p.written = append(p.written, writtenBatch{batch, p.pipe.written})
		return n, err
	}
	printed := make([]*client.Delivery, 0, len(batch.Deliveries))
	for _, d := range batch.Deliveries {
		if p.add(d) {
			printed = append(printed, d)
		}
		if p.text.Len() >= maxBufferedText {
			if err := p.flush(); err != nil {
				return 0, err
			}
		}
	}
	if err := p.flush(); err != nil {
		return 0, err
	}
	p.printed += len(printed)
	n := len(batch.Deliveries)
	if p.flags.noAck {
		return n, nil
	}
	p.beginAck(printed, batch)
	return n, nil
}

// takePiped implements take for a pipe. It does not wait for the reader to read the last step, so that the next pop
// overlaps with the reading.
func (p *popping) takePiped(ctx context.Context, deliveries []*client.Delivery) (int, error) {
	var ends []int
	for at := 0; at < len(deliveries); {
		if err := p.awaitReader(ctx); err != nil {
			return at, err
		}
		if time.Now().After(deliveries[at].Deadline()) || p.pipe.closed || ctx.Err() != nil {
			p.skippedDue = time.Now().Add(skippedWait)
			return at, errors.Join(ctx.Err(), p.ackUsed(ctx))
		}
		step := deliveries[at:min(at+p.pipe.step(), len(deliveries))]
		p.text.Reset()
		added := make([]*client.Delivery, 0, len(step))
		ends = ends[:0]
		for _, d := range step {
			if p.add(d) {
				added, ends = append(added, d), append(ends, p.text.Len())
			}
			at++
			if p.text.Len() >= maxStepBytes {
				break
			}
		}
		if err := p.pipe.write(p.text.Bytes(), added, ends); err != nil {
			return at, fmt.Errorf("output: %w", err)
		}
	}
	p.beginAckOfUsed()
	return len(deliveries), nil
}

func (p *popping) awaitReader(ctx context.Context) error {
	return p.pipe.await(ctx, func() error { return p.ackUsed(ctx) })
}

// ackLast completes all acks. With a pipe, it waits for the reader and acks the messages that it read last.
func (p *popping) ackLast(ctx context.Context) error {
	if err := p.endAck(ctx); err != nil || p.pipe == nil {
		return err
	}
	if err := p.awaitReader(ctx); err != nil {
		return err
	}
	p.pipe.finish()
	return p.ackUsed(ctx)
}

func (p *popping) ackUsed(ctx context.Context) error {
	p.beginAckOfUsed()
	return p.endAck(ctx)
}

func (p *popping) beginAckOfUsed() {
	used := p.pipe.used
	p.pipe.used = nil
	p.printed += len(used)
	var finished []*client.Batch
	for len(p.written) > 0 && (len(p.pipe.open) == 0 || p.pipe.open[0].end > p.written[0].end) {
		finished = append(finished, p.written[0].batch)
		p.written = p.written[1:]
	}
	p.beginAck(used, finished...)
}

// add appends d to the buffered output. It returns false, and records the error, if the body cannot be read.
func (p *popping) add(d *client.Delivery) bool {
	body, err := d.Body()
	if err != nil {
		p.unreadable++
		p.firstErr = cmp.Or(p.firstErr, err)
		return false
	}
	switch {
	case p.app.json():
		jsonTo(&p.text, showDelivery(d, body)) // writing to a buffer cannot fail
	case p.terminal:
		p.text.WriteString(plaintext.EscapeLines(string(body)) + "\n")
	default:
		p.text.Write(body)
		p.text.WriteByte('\n')
	}
	return true
}

func (p *popping) flush() error {
	defer p.text.Reset()
	if _, err := p.out.Write(p.text.Bytes()); err != nil {
		return fmt.Errorf("output: %w", err)
	}
	return nil
}

// sentAck is an ack whose answer the command has not read yet.
type sentAck struct {
	pending  *client.PendingAck // nil if there is none
	finished []*client.Batch    // the batches to free after the answer
}

// beginAck sends the ack of printed messages, so that the next pop overlaps with its flush. The caller must call endAck
// before it prints or acks more.
func (p *popping) beginAck(printed []*client.Delivery, finished ...*client.Batch) {
	p.ack = sentAck{finished: finished}
	if len(printed) > 0 {
		p.ack.pending = p.session.BeginAck(printed...)
	}
}

// endAck waits for the answer to beginAck, if there was such a call, and counts the messages that the broker refuses.
func (p *popping) endAck(ctx context.Context) error {
	ack := p.ack
	p.ack = sentAck{}
	for _, batch := range ack.finished {
		defer batch.Release()
	}
	if ack.pending == nil {
		return nil
	}
	// A signal must not cancel the ack of messages that were already printed.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), p.app.timeout)
	defer cancel()
	results, err := ack.pending.Wait(ctx)
	if err == nil {
		return nil
	}
	for i := range results {
		if results[i].Err != nil {
			p.refused++
			p.firstErr = cmp.Or(p.firstErr, results[i].Err)
		}
	}
	if errors.Is(err, client.ErrStale) || errors.Is(err, client.ErrAlreadySettled) {
		return nil // the reader was slow and other consumers got these messages; continue with the next
	}
	return fmt.Errorf("ack of %s: %w", counted(len(results), "printed message"), err)
}

const (
	// stepShare sets the size of a step: it grows by one message for every stepShare messages used.
	stepShare = 1000
	// maxStepBytes ends a step early, because the bodies of one pop can expand to gigabytes.
	maxStepBytes = 4 << 20
	// If the reader needs longer than slowStep for a step, the next step is a single message.
	slowStep = 10 * time.Millisecond
	// closingTime is how long finish waits for a reader that wants no more messages to close the pipe.
	closingTime = 20 * time.Millisecond
	// signalTime bounds the wait for the reader after a signal. Messages that are still unread are delivered again.
	signalTime = time.Second
)

// pipePrinter writes messages to a pipe and finds out which of them the reader has used, so that only those are acked.
//
// A pipe buffers 64 KiB, and a reader such as head reads all of it, uses three lines and exits. The printer therefore
// writes in steps, each after the previous one has been read. A step is one message for the first thousand, so the
// result is exact. Later it is a thousandth of the messages used so far, so a fast reader is not slowed down.
//
// A message that is read alone counts as used. Messages that are read together count as used once the reader reads
// again. If it closes the pipe instead, they count as unused: some may be delivered twice, but none is lost.
type pipePrinter struct {
	out     io.Writer
	fd      int
	written int64 // bytes written to the pipe
	read    int64 // bytes that the reader had read at the last update
	open    []pipedMessage
	used    []*client.Delivery // used but not yet acked
	count   int                // the total number of used messages
	slow    bool
	closed  bool // the reader has closed the pipe
}

// pipedMessage is a written message that the reader is not yet known to have used.
type pipedMessage struct {
	delivery *client.Delivery
	end      int64 // the offset in the output at which the message ends
}

// step returns how many messages may be written next.
func (p *pipePrinter) step() int {
	if p.slow {
		return 1
	}
	return 1 + p.count/stepShare
}

// write writes text to the pipe. ends[i] is the offset in text at which messages[i] ends.
func (p *pipePrinter) write(text []byte, messages []*client.Delivery, ends []int) error {
	for i, d := range messages {
		p.open = append(p.open, pipedMessage{d, p.written + int64(ends[i])})
	}
	n, err := p.out.Write(text)
	p.written += int64(n)
	if errors.Is(err, syscall.EPIPE) {
		p.closed = true
		return p.update()
	}
	return err
}

// update checks how far the reader has read, and marks messages as used.
func (p *pipePrinter) update() error {
	left, err := unread(p.fd)
	if err != nil {
		return err
	}
	before := p.read
	if p.read = p.written - int64(left); p.read == before {
		return nil
	}
	n := p.endingBy(before) // the reader has read again since it read these
	if p.endingBy(p.read) == n+1 {
		n++ // the reader read this message alone
	}
	p.use(n)
	return nil
}

// endingBy counts the open messages that end at or before an offset of the output.
func (p *pipePrinter) endingBy(position int64) int {
	n := 0
	for n < len(p.open) && p.open[n].end <= position {
		n++
	}
	return n
}

// use marks the first n open messages as used.
func (p *pipePrinter) use(n int) {
	for _, m := range p.open[:n] {
		p.used = append(p.used, m.delivery)
	}
	p.count += n
	p.open = append(p.open[:0], p.open[n:]...)
}

// await waits until the reader has read everything or has closed the pipe. If ctx has ended, it waits for at most
// signalTime. During a long wait, it calls ack to ack the used messages.
func (p *pipePrinter) await(ctx context.Context, ack func() error) error {
	const quickTries, shortest, longest = 100, 50 * time.Microsecond, 10 * time.Millisecond
	began := time.Now()
	for tries := 0; ; tries++ {
		if tries > quickTries {
			pause := min(max(time.Since(began)/4, shortest), longest)
			p.closed = closedWithin(p.fd, pause) // before update, so that update sees the reader's last read
		}
		if err := p.update(); err != nil {
			return err
		}
		p.slow = time.Since(began) > slowStep
		if p.read == p.written || p.closed || ctx.Err() != nil && time.Since(began) > signalTime {
			return nil
		}
		if p.slow && len(p.used) > 0 {
			if err := ack(); err != nil {
				return err
			}
		}
		yield()
	}
}

// finish marks the messages of the reader's last read as used, unless the reader closes the pipe within closingTime.
// There is no more output, so no later read can confirm them.
func (p *pipePrinter) finish() {
	if len(p.open) == 0 || p.closed {
		return
	}
	if p.closed = closedWithin(p.fd, closingTime); !p.closed {
		p.use(p.endingBy(p.read))
	}
}
