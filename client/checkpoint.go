package client

import (
	"context"
	"fmt"

	"github.com/leasemq/leasemq/protocol"
)

// MaxCheckpointBytes is the length of the longest checkpoint.
const MaxCheckpointBytes = protocol.MaxCheckpointBytes

// SaveCheckpoint keeps up to MaxCheckpointBytes (1,024) bytes with the message, in place of what was kept before, until
// the message is settled. Whoever gets the message next finds them in Delivery.Checkpoint, so that a long job can go on
// where it was: save how far it is, or where its intermediate result lies. Empty data: nothing is kept any more. The
// lease ends when it did, and no renewal is used up.
//
// A call whose answer was lost is made again by itself. With a nil error the data is as durable as an ack.
//
// Errors: ErrTooLarge, and nothing was sent; ErrStale, ErrAlreadySettled and the like where the lease is over, with the
// reason, as those of Session.Extend; ErrUnsupported from a broker that is older than this call; ErrNotLeased in
// RunAssigned, where nothing is leased.
func (d *Delivery) SaveCheckpoint(ctx context.Context, data []byte) error {
	if err := checkCheckpoint(protocol.OpCheckpoint, data); err != nil {
		return err
	}
	if d.turn != nil {
		return notLeased(protocol.OpCheckpoint)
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
	return err
}

// held is the delivery with the lease that counts: another one than d if a later session of the Consumer has reclaimed
// the message.
func (d *Delivery) held() *Delivery {
	if d.job == nil {
		return d
	}
	r := d.job.work.r
	r.mu.Lock()
	defer r.mu.Unlock()
	return d.job.held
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
