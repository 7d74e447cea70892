package encoder

import (
	"encoding/binary"

	"github.com/leasemq/leasemq/broker/internal/receipt"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// This file writes the leases of a POP answer. Each message gets a row, or joins the run of the message before it.

// markMembers decides which messages join a run, and returns their number. An answer has no runs if its leases may
// have different terms, or may still get them after the encoding.
func (a *Answer) markMembers() (members int) {
	allowed := a.Pop.TakesRuns && !a.Pop.IsPull && len(a.Terms) == 0 && !a.HasCheckpoints && !a.Pop.IsProtected &&
		!(a.Pop.LengthOpen && a.Pop.SawOwnLengths.Load())
	for i := range a.Rows {
		row := &a.Rows[i]
		if row.isMember = allowed && i > 0 && row.continuesRun(&a.Rows[i-1]); row.isMember {
			members++
		}
	}
	return members
}

func (row *Row) continuesRun(before *Row) bool {
	return row.Queue == before.Queue && receipt.ShareStem(row.Offset, before.Offset) && row.Steps == before.Steps &&
		row.Attempts == before.Attempts && row.Failures == before.Failures && row.Expiries == before.Expiries &&
		row.Losses == before.Losses
}

// appendLeases completes a POP answer, and signs its receipts. dst ends with the records, which begin at recordsAt. The
// space from bodyAt up to there is for the rows and the checkpoints.
func (en *Encoder) appendLeases(dst []byte, a *Answer, bodyAt, recordsAt, members int, nowMs int64) []byte {
	numRows := len(a.Rows) - members
	protocol.PutPopAnswerHead(dst[bodyAt:], a.Leased, a.Waiting, numRows, a.checkpointBytes(),
		uint32(len(dst)-recordsAt))
	to := bodyAt + protocol.PopCheckpointsAt(numRows)
	for _, c := range a.Checkpoints {
		to += copy(dst[to:], c)
	}
	if members > 0 {
		dst = binary.LittleEndian.AppendUint32(dst, uint32(members))
	}
	var stem receipt.Stem
	withStems, rowsWritten := a.Pop.TakesRuns, 0
	for i := range a.Rows {
		row := &a.Rows[i]
		id := &row.id
		if row.isMember {
			var tail []byte
			dst, tail = protocol.AppendRunMember(dst, uint8(rowsWritten-1), row.record)
			stem.PutTail(tail, row.Offset, id)
			continue
		}
		r := lease.Receipt{
			Topic: a.Pop.Topic, Group: a.Pop.Group, Sub: a.Pop.Sub, Queue: row.Queue, Session: a.Pop.Session,
			Offset: row.Offset, ID: *id, Token: a.Token, GrantMs: a.GrantMs,
		}
		signed := protocol.LeaseRowReceipt(dst[bodyAt:], rowsWritten)
		if withStems {
			en.key.PutFirst(&stem, signed, &r)
		} else {
			en.key.Append(signed[:0], &r)
		}
		a.putRow(dst[bodyAt:], rowsWritten, i, signed, nowMs)
		rowsWritten++
	}
	return dst
}

// putRow writes the lease of message i as a row of the answer.
func (a *Answer) putRow(body []byte, rowNumber, i int, signed []byte, nowMs int64) {
	row := &a.Rows[i]
	terms := Terms{EndMs: min(a.StartMs, nowMs) + a.LeaseMs, Renewals: a.Renewals, BudgetMs: a.BudgetMs}
	if len(a.Terms) > 0 {
		terms = a.Terms[i]
	}
	protocol.PutLeaseRow(body, rowNumber, &protocol.LeaseRow{
		RecordOffset: row.record.Offset, RecordLength: row.record.Length, Token: a.Token, Attempt: uint32(row.Attempts),
		RemainingMs: uint32(max(terms.EndMs-nowMs, 0)), RenewalsLeft: terms.Renewals,
		Failures: row.Failures, Expiries: row.Expiries, SessionLosses: row.Losses, Steps: row.Steps,
		BudgetMs: uint32(min(terms.BudgetMs, 1<<32-1)), Receipt: signed, Checkpoint: a.checkpointOf(i),
	})
}
