package client

import (
	"context"
	"fmt"

	"github.com/leasemq/leasemq/protocol"
)

// MaxCheckpointBytes is the maximum size of a checkpoint.
const MaxCheckpointBytes = protocol.MaxCheckpointBytes

// SaveCheckpoint stores up to MaxCheckpointBytes (1,024) bytes with the message until it is done. The next attempt
// finds them in Delivery.Checkpoint, so a long job can resume. Each call replaces the previous checkpoint, and empty
// data deletes it. The call counts as progress for GroupOptions.Stalled. It neither extends the lease nor uses up a
// renewal.
//
// A saved checkpoint is as durable as an ack. The client retries the call after a lost connection.
//
// Errors: ErrTooLarge; ErrStale, ErrAlreadySettled or another error of Session.Extend if the lease has ended;
// ErrNotLeased in RunAssigned; ErrUnsupported if the broker is too old for this call.
func (d *Delivery) SaveCheckpoint(ctx context.Context, data []byte) error {
	if err := checkCheckpoint(protocol.OpCheckpoint, data); err != nil {
		return err
	}
	if d.turn != nil {
		return notLeased(protocol.OpCheckpoint)
	}
	if d.session == nil {
		d.offline.saveCheckpoint(data)
		return nil
	}
	held := d.held()
	s := held.session
	run := settleRun{session: s, op: protocol.OpCheckpoint, results: make([]SettleResult, 1)}
	run.begin(func(dst []byte, _, _ int) []byte {
		request := protocol.CheckpointRequest{Session: s.id, Receipt: held.Receipt, Data: data}
		return request.Append(dst)
	})
	run.end(ctx)
	err := run.results[0].Err
	if err != nil && leaseOver(err) {
		held.forget()
	}
	if err == nil {
		d.noteActive()
	}
	return err
}

// held returns the delivery with the message's current lease. It differs from d if a later session of the Consumer has
// reclaimed the message.
func (d *Delivery) held() *Delivery {
	if d.run == nil {
		return d
	}
	d.run.mu.Lock()
	defer d.run.mu.Unlock()
	if d.job == nil {
		return d
	}
	return d.job.lease
}

func checkCheckpoint(op protocol.Opcode, data []byte) error {
	if n := len(data); n > MaxCheckpointBytes {
		return &StatusError{
			Op: op, Status: protocol.TooLarge, Detail: MaxCheckpointBytes,
			Message: fmt.Sprintf("checkpoint of %d bytes, limit %d", n, MaxCheckpointBytes),
		}
	}
	return nil
}
