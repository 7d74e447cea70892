package broker

import (
	"errors"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/history"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

func readCheckpoint(l *Loop, o *op, b []byte) error {
	r, err := decoded[protocol.CheckpointRequest](o, b)
	if err != nil {
		return err
	}
	l.touch(o.conn, r.Session)
	var t ticket
	t.good = l.e.key.Parse(r.Receipt, &t.receipt)
	o.tickets = append(o.tickets[:0], t)
	return nil
}

// checkpoint keeps data with a message that the session holds.
func (e *section) checkpoint(o *op, r *protocol.CheckpointRequest) {
	s, status, why := e.session(r.Session)
	if status != protocol.OK {
		o.status, o.why = status, why
		return
	}
	e.getsOn(s.Slot, e.lease.Fine(e.clock.Mono()))
	t := &o.tickets[0]
	res, done := e.checkTicket(t, &s)
	if !done {
		v := e.State.Leases.CheckHeld(&t.receipt)
		res = e.result(&v)
		switch {
		case !v.Apply:
		case e.mayCheckpoint():
			e.keepCheckpoint(&t.receipt, r.Data)
		default:
			res = protocol.SettleResult{Status: protocol.StoreFull, Token: v.Token}
		}
	}
	o.settled = append(o.settled[:0], res)
}

// mayCheckpoint tells whether the log has room for a checkpoint.
func (e *section) mayCheckpoint() bool {
	return e.keepsAttempts() && e.diskFor(worstCheckpoint, grantReserve)
}

// keepCheckpoint appends what a holder leaves with a message.
func (e *section) keepCheckpoint(r *lease.Receipt, data []byte) {
	e.Append(&codec.Checkpoint{Sub: r.Sub, Queue: r.Queue, Offset: r.Offset, Token: r.Token, Data: data})
}

// worstCheckpoint is the longest CHECKPOINT record.
const worstCheckpoint = codec.HeaderBytes + 32 + protocol.MaxCheckpointBytes

// readCheckpoints reads what earlier holders have left with the messages. What cannot be read is left out: it helps,
// and is no part of the job.
func (e *Engine) readCheckpoints(w *waiter) {
	res := &w.result
	if !res.noted {
		return
	}
	reader := history.Reader{Log: e.log}
	res.checkpoints = make([][]byte, len(res.rows))
	for i := range res.rows {
		row := &res.rows[i]
		data, err := reader.Checkpoint(row.checkpoint)
		if errors.Is(err, mmaplog.ErrRemoved) { // it was moved meanwhile
			_, data, err = e.historyOf(history.Message{Sub: w.subID, Queue: row.queue, Offset: row.offset})
		}
		if err != nil {
			e.logger.Warn("a checkpoint cannot be read", "queue", row.queue, "offset", row.offset, "error", err)
		}
		res.checkpoints[i] = data
	}
}

// checkpointBytes is how long all checkpoints are.
func (res *popResult) checkpointBytes() (n int) {
	for _, c := range res.checkpoints {
		n += len(c)
	}
	return n
}

// checkpointOf is what an earlier holder has left with the message of a row.
func (res *popResult) checkpointOf(i int) []byte {
	if i < len(res.checkpoints) {
		return res.checkpoints[i]
	}
	return nil
}
