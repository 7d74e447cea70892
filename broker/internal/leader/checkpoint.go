package leader

import (
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

func (ls *leases) readCheckpoint(o *Request, b []byte) error {
	r, err := request.Decode[protocol.CheckpointRequest](&o.Request, b)
	if err != nil {
		return err
	}
	o.Client.Touch(r.Session)
	o.addTicket(&ls.Key, r.Receipt)
	return nil
}

// checkpoint stores data with a message that the session holds.
func (ls *leases) checkpoint(o *Request) {
	r := o.Args.(*protocol.CheckpointRequest)
	s, ok := ls.LiveSession(&o.Request, r.Session)
	if !ok {
		return
	}
	ls.stalls.MarkProgress(s.Slot, ls.NowMs())
	t := &o.tickets[0]
	res, done := ls.checkTicket(t, &s)
	if !done {
		v := ls.State.Leases.CheckHeld(&t.receipt)
		res = ls.settleResult(&v)
		switch {
		case !v.Apply:
		case ls.mayCheckpoint():
			ls.keepCheckpoint(&t.receipt, r.Data)
		default:
			res = protocol.SettleResult{Status: protocol.StoreFull, Token: v.Token}
		}
	}
	o.settled = append(o.settled[:0], res)
}

// mayCheckpoint reports whether the disk has room for a checkpoint.
func (ls *leases) mayCheckpoint() bool {
	return ls.Tx.Admit(journal.Need{
		Bytes: maxCheckpointRecordBytes, Disk: journal.ForState,
	}) == nil
}

func (ls *leases) keepCheckpoint(r *lease.Receipt, data []byte) {
	ls.Tx.Append(&codec.Checkpoint{Sub: r.Sub, Queue: r.Queue, Offset: r.Offset, Token: r.Token, Data: data})
}

const maxCheckpointRecordBytes = codec.HeaderBytes + 32 + protocol.MaxCheckpointBytes
