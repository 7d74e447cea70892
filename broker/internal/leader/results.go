package leader

import (
	"fmt"
	"math"
	"strings"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// A FINISH is decided as an ACK (ack.go). An entry that has a result or output gets a RESULT record instead of a place
// in a SETTLE record. Nothing about a result may prevent its ack, so a result that cannot be stored is discarded.

// resultRecordBytes is an upper bound of the size of a RESULT record, not counting the data of a stored result.
const resultRecordBytes = codec.HeaderBytes + codec.MaxResultCopyFieldBytes + protocol.MaxFieldBytes + codec.Align

// shortLossReason is short enough for a RESULT record to fit within node.SettleBytes, so a full disk need not refuse it.
const shortLossReason = "no space"

// readFinish checks the signatures of the receipts of a FINISH, without the lock.
func (ls *leases) readFinish(o *Request, b []byte) error {
	r, err := request.Decode[protocol.FinishRequest](&o.Request, b)
	if err != nil {
		return err
	}
	if len(r.Origins) > 0 && o.Version < 3 {
		return request.Refusal(protocol.Invalid, 0, "the origins of results need version 3 of the protocol")
	}
	err = ls.readReceipts(o, r, r.Session, len(r.Entries), func(i int) []byte { return r.Entries[i].Receipt })
	if err != nil {
		return err
	}
	o.ackRequest.Session, o.ackRequest.Entries = r.Session, o.ackRequest.Entries[:0]
	for i := range r.Entries {
		o.ackRequest.Entries = append(o.ackRequest.Entries, protocol.AckEntry{Duplicate: r.Entries[i].Duplicate})
	}
	return nil
}

func finishLogBytes(b []byte) int {
	entries := maxValidEntries(b, protocol.ReceiptBytes)
	return min(len(b), protocol.MaxBatchDataBytes) + entries*resultRecordBytes + node.SmallRecordBytes
}

// finish acks the lease of r with entry i of a FINISH, and reports whether it has discarded the result. lostGrant is
// lease.Verdict.Lost. settle is the SETTLE record that the request is building.
func (ls *leases) finish(
	settle *codec.Settle, r *lease.Receipt, lostGrant bool, f *protocol.FinishRequest, i int,
) (discarded bool) {
	x := &f.Entries[i]
	if x.ResultKind == protocol.ResultNone && x.OutputBytes == 0 {
		ls.settleWithoutResult(settle, r, lostGrant)
		return false
	}
	rec := codec.TimedResult{Result: resultOf(r, lostGrant)}
	rec.Kind, rec.Data = codec.ResultKind(x.ResultKind), x.Result
	rec.OutputBytes = ls.waits.OutputBytesToRecord(r, x.OutputBytes)
	if rec.Kind == codec.ResultStored {
		if why := ls.whyNotStored(r, x.Result); why != "" {
			rec.Kind, rec.Data, discarded = codec.ResultLost, []byte(why), true
		}
	}
	switch rec.Kind {
	case codec.ResultStored:
		ls.Stats.ResultsStored.Add(1)
	case codec.ResultLost:
		ls.Stats.ResultsDiscarded.Add(1)
		whyLost := strings.ToValidUTF8(string(rec.Data[:min(len(rec.Data), protocol.MaxFieldBytes)]), "")
		if whyLost == "" {
			whyLost = "the worker gave no reason"
		}
		rec.Data = []byte(whyLost)
	}
	recorded := rec.Kind == codec.ResultStored || ls.admitResult(r, 0) == nil
	switch {
	case !recorded && rec.Kind == codec.ResultLost && ls.steps.IsAwaited(r):
		// After a plain ack, the parent would continue as if this child had returned nothing.
		rec.Data = []byte(shortLossReason)
		ls.appendResult(settle, r, lostGrant, &rec.Result)
	case !recorded:
		addSettle(settle, r, lostGrant)
	default:
		rec.RanMs = uint32(min(max(ls.HeldMs(r.Token, r.GrantMs, ls.NowMs()), 1), math.MaxUint32))
		if s, ok := ls.State.Sessions.Session(r.Session); ok {
			consumer, _ := ls.State.Sessions.Names(s.Slot)
			rec.Consumer = []byte(consumer)
		}
		if len(f.Origins) > 0 && ls.Journal.Format() >= codec.KeepResultsFormat {
			rec.Origin = f.Origins[i]
		}
		ls.appendResult(settle, r, lostGrant, &rec)
	}
	ls.waits.EndAttempt(r, x.OutputBytes, !recorded && rec.Kind == codec.ResultLost)
	return discarded
}

// settleWithoutResult acks the lease of r. If the job has a result from before a reset, the ack is an empty RESULT
// record, which replaces that result and fits within node.SettleBytes.
func (ls *leases) settleWithoutResult(settle *codec.Settle, r *lease.Receipt, lostGrant bool) {
	if table := ls.State.Leases; table.Results.Len() > 0 {
		if slot, ok := table.Subs.SlotOf(r.Sub); ok && table.ResetToken(slot, r.Queue) != 0 {
			if _, stale := table.Results.Of(slot, r.ID, ls.NowMs()); stale && ls.admitResult(r, 0) == nil {
				rec := resultOf(r, lostGrant)
				ls.appendResult(settle, r, lostGrant, &rec)
				return
			}
		}
	}
	addSettle(settle, r, lostGrant)
}

// resultOf returns a record that acks the lease of r without a result.
func resultOf(r *lease.Receipt, lostGrant bool) codec.Result {
	return codec.Result{Sub: r.Sub, Session: r.Session, Queue: r.Queue, Lost: lostGrant, Offset: r.Offset, Token: r.Token, ID: r.ID}
}

// appendResult appends settle and then rec, which acks the lease of r.
func (ls *leases) appendResult(settle *codec.Settle, r *lease.Receipt, lostGrant bool, rec codec.StateRecord) {
	ls.flushSettle(settle)
	if lostGrant {
		ls.freeOlderLease(r.Sub, r.Queue, r.Offset)
	}
	ls.Tx.Append(rec)
	ls.subs.leaseEnded(r.Sub, r.Queue, r.Session)
}

// admitResult returns the refusal of a record with dataBytes of the result of r, or nil. Unless a parent waits for it,
// even a record without data is refused before grants are, so that consumers keep the space to drain a full disk.
func (ls *leases) admitResult(r *lease.Receipt, dataBytes int) error {
	need := journal.Need{Bytes: resultRecordBytes + dataBytes, Disk: journal.ForResults, What: "results"}
	err := ls.Tx.Admit(need)
	if err != nil && ls.steps.IsAwaited(r) {
		need.Disk = journal.ForAwaitedResults
		return ls.Tx.Admit(need)
	}
	return err
}

// whyNotStored returns why the log cannot take a result, or "" if it can.
func (ls *leases) whyNotStored(r *lease.Receipt, result []byte) string {
	if most := min(protocol.MaxResultBytes, ls.Limits.MaxBodyBytes); len(result) > most {
		return fmt.Sprintf("the result has %d bytes, but the limit is %d", len(result), most)
	}
	err := ls.admitResult(r, len(result))
	if err == nil {
		return ""
	}
	_, why := protocol.Refusal(err)
	return why.Message
}

// readOutput checks the signatures of the receipts of an OUTPUT, without the lock.
func (ls *leases) readOutput(o *Request, b []byte) error {
	r, err := request.Decode[protocol.OutputRequest](&o.Request, b)
	if err != nil {
		return err
	}
	return ls.readReceipts(o, r, r.Session, len(r.Entries), func(i int) []byte { return r.Entries[i].Receipt })
}

// output decides an OUTPUT. Only the current holder of a job can add to its output.
func (ls *leases) output(o *Request) {
	r := o.Args.(*protocol.OutputRequest)
	s, ok := ls.LiveSession(&o.Request, r.Session)
	if !ok {
		return
	}
	a := protocol.OutputAnswer{Results: make([]protocol.OutputResult, len(r.Entries))}
	for i := range o.tickets {
		t := &o.tickets[i]
		res, done := ls.checkTicket(t, &s)
		if !done {
			v := ls.State.Leases.CheckHeld(&t.receipt)
			if res = ls.settleResult(&v); v.Apply {
				ls.stalls.MarkProgress(s.Slot, ls.Lease.Now())
				a.Results[i] = ls.waits.AddOutput(&t.receipt, &r.Entries[i], o.Version)
				continue
			}
		}
		a.Results[i] = protocol.OutputResult{Status: res.Status, Reason: res.Reason}
	}
	o.Reply(&a)
}

// waitHandler returns the handler of WAIT.
func (ld *Leader) waitHandler() Handler {
	h := Adapt(request.Handle(func(*request.Request, *protocol.WaitRequest) {}))
	h.Decide = func(o *Request) {
		ld.waits.Decide(&o.Request, o.Args.(*protocol.WaitRequest), o.Conn.Receiver, &o.Conn.waits)
	}
	return h
}

// endWaitHandler returns the handler of END_WAIT.
func (ld *Leader) endWaitHandler() Handler {
	h := Adapt(request.Handle(func(*request.Request, *protocol.EndWaitRequest) {}))
	h.Decide = func(o *Request) {
		ld.waits.End(o.Args.(*protocol.EndWaitRequest).RequestID, &o.Conn.waits)
	}
	return h
}
