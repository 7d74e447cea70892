package leader

import (
	"encoding/binary"

	"github.com/leasemq/leasemq/broker/internal/receipt"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// This file writes the leases of a POP answer. Each message gets a row, or joins the run of the message before it.

// issuesStems reports whether the receipts for w have stems, which runs need.
func (w *Pop) issuesStems() bool { return w.conn.Features&protocol.FeatureRuns != 0 }

// markMembers decides which messages join a run, and returns their number. An answer has no runs if its leases may
// have different terms, or may still get them from putLeaseTerms.
func (w *Pop) markMembers(withStems bool) (members int) {
	res := &w.result
	allowed := withStems && !w.pull.on && len(res.terms) == 0 && !res.noted && w.unsent == nil &&
		!(w.lengthOpen && w.conn.sawOwnLengths.Load())
	for i := range res.rows {
		row := &res.rows[i]
		if row.isMember = allowed && i > 0 && row.continuesRun(&res.rows[i-1]); row.isMember {
			members++
		}
	}
	return members
}

func (row *popRow) continuesRun(before *popRow) bool {
	return row.queue == before.queue && receipt.ShareStem(row.offset, before.offset) && row.steps == before.steps &&
		row.attempts == before.attempts && row.failures == before.failures && row.expiries == before.expiries &&
		row.losses == before.losses
}

// appendLeases completes a POP answer, and signs its receipts. dst ends with the records, which begin at recordsAt. The
// space from bodyAt up to there is for the rows and the checkpoints.
func (en *encoder) appendLeases(dst []byte, w *Pop, bodyAt, recordsAt, members int, nowMs int64) []byte {
	res := &w.result
	numRows := len(res.rows) - members
	protocol.PutPopAnswerHead(dst[bodyAt:], res.leased, res.waiting, numRows, res.checkpointBytes(), uint32(len(dst)-recordsAt))
	to := bodyAt + protocol.PopCheckpointsAt(numRows)
	for _, c := range res.checkpoints {
		to += copy(dst[to:], c)
	}
	if members > 0 {
		dst = binary.LittleEndian.AppendUint32(dst, uint32(members))
	}
	var stem receipt.Stem
	withStems, rowsWritten := w.issuesStems(), 0
	for i := range res.rows {
		row := &res.rows[i]
		id := &row.id
		if row.isMember {
			var tail []byte
			dst, tail = protocol.AppendRunMember(dst, uint8(rowsWritten-1), row.record)
			stem.PutTail(tail, row.offset, id)
			continue
		}
		r := lease.Receipt{
			Topic: w.topic, Group: w.group, Sub: w.subID, Queue: row.queue, Session: w.session, Offset: row.offset,
			ID: *id, Token: res.token, GrantMs: res.grantMs,
		}
		signed := protocol.LeaseRowReceipt(dst[bodyAt:], rowsWritten)
		if withStems {
			en.Key.PutFirst(&stem, signed, &r)
		} else {
			en.Key.Append(signed[:0], &r)
		}
		res.putRow(dst[bodyAt:], rowsWritten, i, signed, nowMs)
		rowsWritten++
	}
	return dst
}

// putRow writes the lease of message i as a row of the answer.
func (res *popResult) putRow(body []byte, rowNumber, i int, signed []byte, nowMs int64) {
	row := &res.rows[i]
	terms := leaseTerms{endMs: min(res.startMs, nowMs) + res.leaseMs, renewals: res.renewals, budgetMs: res.budgetMs}
	if len(res.terms) > 0 {
		terms = res.terms[i]
	}
	protocol.PutLeaseRow(body, rowNumber, &protocol.LeaseRow{
		RecordOffset: row.record.Offset, RecordLength: row.record.Length, Token: res.token, Attempt: uint32(row.attempts),
		RemainingMs: uint32(max(terms.endMs-nowMs, 0)), RenewalsLeft: terms.renewals,
		Failures: row.failures, Expiries: row.expiries, SessionLosses: row.losses, Steps: row.steps,
		BudgetMs: uint32(min(terms.budgetMs, 1<<32-1)), Receipt: signed, Checkpoint: res.checkpointOf(i),
	})
}
