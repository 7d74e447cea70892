package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/plaintext"
)

// mostText is how many bytes are gathered before they are written, as long as no message ends behind them.
const mostText = 64 << 10

// writtenBatch is a batch of which the reader of a pipe may not have used all, and where it ends in all that was
// written.
type writtenBatch struct {
	batch *client.Batch
	end   int64
}

// take prints the messages of a batch and acks those that were used. It returns how many it has dealt with; the others
// were held for too long, and come again.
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
		if p.text.Len() >= mostText {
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
	err := p.ack(ctx, printed)
	batch.Release()
	return n, err
}

// takePiped is take for a pipe. It does not wait for the reader to take what is written last, which it may do while the
// next messages are fetched.
func (p *popping) takePiped(ctx context.Context, deliveries []*client.Delivery) (int, error) {
	var ends []int
	for at := 0; at < len(deliveries); {
		if err := p.awaitReader(ctx); err != nil {
			return at, err
		}
		if time.Now().After(deliveries[at].Deadline()) || p.pipe.closed || ctx.Err() != nil {
			return at, errors.Join(ctx.Err(), p.ackUsed(ctx))
		}
		step := deliveries[at:min(at+p.pipe.step(), len(deliveries))]
		at += len(step)
		p.text.Reset()
		added := make([]*client.Delivery, 0, len(step))
		ends = ends[:0]
		for _, d := range step {
			if p.add(d) {
				added, ends = append(added, d), append(ends, p.text.Len())
			}
		}
		if err := p.pipe.write(p.text.Bytes(), added, ends); err != nil {
			return at, fmt.Errorf("output: %w", err)
		}
	}
	return len(deliveries), p.ackUsed(ctx)
}

func (p *popping) awaitReader(ctx context.Context) error {
	return p.pipe.await(ctx, func() error { return p.ackUsed(ctx) })
}

// settleLast acks what the reader of a pipe took last.
func (p *popping) settleLast(ctx context.Context) error {
	if p.pipe == nil {
		return nil
	}
	if err := p.awaitReader(ctx); err != nil {
		return err
	}
	p.pipe.finish()
	return p.ackUsed(ctx)
}

func (p *popping) ackUsed(ctx context.Context) error {
	used := p.pipe.used
	p.pipe.used = nil
	p.printed += len(used)
	err := p.ack(ctx, used)
	for len(p.written) > 0 && (len(p.pipe.open) == 0 || p.pipe.open[0].end > p.written[0].end) {
		p.written[0].batch.Release()
		p.written = p.written[1:]
	}
	return err
}

// add puts d into the text that is printed next; false: its body could not be read.
func (p *popping) add(d *client.Delivery) bool {
	body, err := d.Body()
	if err != nil {
		p.unreadable++
		p.bad(err)
		return false
	}
	switch {
	case p.app.json():
		jsonTo(&p.text, showDelivery(d, body)) // a buffer takes everything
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

// ack settles messages that were printed.
func (p *popping) ack(ctx context.Context, printed []*client.Delivery) error {
	if len(printed) == 0 {
		return nil
	}
	// Not ended by a signal: what was printed is to be acked.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), p.app.timeout)
	defer cancel()
	results, err := p.session.Ack(ctx, printed...)
	if err == nil {
		return nil
	}
	for i := range results {
		if results[i].Err != nil {
			p.refused++
			p.bad(results[i].Err)
		}
	}
	if errors.Is(err, client.ErrStale) || errors.Is(err, client.ErrAlreadySettled) {
		return nil // a slow reader of the output: others have these messages now; go on with the next ones
	}
	return fmt.Errorf("ack of %s: %w", counted(len(printed), "printed message"), err)
}

func (p *popping) bad(err error) {
	if p.firstBad == nil {
		p.firstBad = err
	}
}
