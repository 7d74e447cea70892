package leader

import (
	"errors"

	"github.com/leasemq/leasemq/broker/internal/leader/deadletter"
	"github.com/leasemq/leasemq/broker/internal/leader/encoder"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/internal/storage/history"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// This file connects pops with package encoder. Its functions run without the lock, unless they say otherwise.

func newEncoder(ld *Leader) *encoder.Encoder {
	return encoder.New(encoder.Options{
		Env: encoderEnv{ld}, Log: ld.Log, Messages: ld.Messages, CacheBytes: node.ReadCacheBytes(),
		Key: &ld.Key, Tasks: ld.Tasks, Logger: ld.Logger,
	})
}

// answer returns what w was granted, ready to be encoded.
func (w *Pop) answer() *encoder.Answer {
	w.result.Pop = encoder.Pop{
		Code: w.Code, Status: w.Status, ID: w.ID, Session: w.session, Topic: w.topic, Group: w.group, Sub: w.subID,
		TakesBlocks: w.takesBlocks, TakesRuns: w.conn.Features&protocol.FeatureRuns != 0, LengthOpen: w.lengthOpen,
		IsRepeated: w.repeats != 0, IsProtected: w.unsent != nil, SawOwnLengths: &w.conn.sawOwnLengths,
		IsPull: w.pull.on,
		Pull:   encoder.Pull{Next: w.pull.offset, End: w.pull.end, Damaged: w.pull.damaged, MoveMs: w.pull.moveMs},
	}
	return &w.result
}

// Encode appends the frame that answers a decided pop. If a body is not in memory or needs further checks, it returns
// false; the caller must then discard dst and call EncodeLater. It must be called without the lock.
func (ld *Leader) Encode(dst []byte, w *Pop) (_ []byte, ok bool) {
	at, ps := len(dst), &ld.pops
	if w.Status != protocol.OK && w.Status != protocol.Empty {
		return w.AppendAnswer(dst, w.Status, &w.refusal), true
	}
	dst, ok = ld.encoder.Append(dst, w.answer())
	if !ok || ps.endProtection(w, dst[at:]) != nil || !ps.fitLeases(w, dst[at:]) {
		return dst, false
	}
	if n := w.result.NumInWholeBlocks(); n > 0 {
		ld.Stats.DeliveredInBlocks.Add(n)
	}
	return dst, true
}

// EncodeLater has a worker encode the answer to w and call done with the frame. A nil frame means that the pop was
// decided again: it waits or goes to Receiver.Answer, and done must not touch it.
func (ld *Leader) EncodeLater(w *Pop, done func(frame []byte)) {
	encode := func() { done(ld.pops.encodeFromDisk(w)) }
	if w.pull.on {
		ld.PopWorkers.AddInLane(w.group, w.conn, encode)
		return
	}
	var read *popRead
	if ld.Hold(func(*journal.Tx) { read = ld.unsent.queueRead(w, encode) }); read != nil {
		ld.PopWorkers.AddInLane(w.group, w.conn, func() { ld.unsent.work(read) })
	}
}

// endProtection calls unsentAnswers.send if the leases of w are protected. It takes the lock.
func (ps *pops) endProtection(w *Pop, frame []byte) (withdrawn []encoder.Undeliverable) {
	if w.unsent != nil {
		ps.Hold(func(*journal.Tx) { withdrawn = ps.unsent.send(w, frame) })
	}
	return withdrawn
}

// AnswerBytes returns how much room Encode needs at most. It needs no lock.
func (ld *Leader) AnswerBytes(w *Pop) int { return w.result.Bytes() }

// encoderEnv implements encoder.Env.
type encoderEnv struct{ ld *Leader }

func (e encoderEnv) NowMs() int64      { return e.ld.NowMs() }
func (e encoderEnv) DelayNowMs() int64 { return e.ld.DelayNowMs() }
func (e encoderEnv) AheadMs() int64    { return e.ld.Delay.AheadMs() }

func (e encoderEnv) ReadCheckpoint(sub uint32, row *encoder.Row) ([]byte, error) {
	reader := history.Reader{Log: e.ld.Log, ReadAt: e.ld.Messages.ReadLog}
	data, err := reader.Checkpoint(row.Checkpoint)
	if errors.Is(err, mmaplog.ErrRemoved) { // retention has copied it forward
		h, err := e.ld.HistoryOf(history.Message{Sub: sub, Queue: row.Queue, Offset: row.Offset})
		return h.Checkpoint, err
	}
	return data, err
}

// RunsAnyway is true for a retried dead letter, and for a message that is only late and cannot become a dead letter. It
// takes the lock.
func (e encoderEnv) RunsAnyway(sub uint32, row *encoder.Row, why error) bool {
	ld := e.ld
	h, _ := ld.HistoryOf(history.Message{Sub: sub, Queue: row.Queue, Offset: row.Offset})
	ld.Lock()
	defer ld.Unlock()
	slot, ok := ld.State.Leases.Subs.SlotOf(sub)
	return why == encoder.ErrLate && !ld.dead.HasRoom() ||
		ok && deadletter.WasRetried(ld.State.Leases.Look(slot, row.Queue, row.Offset), h.Attempts)
}

func (e encoderEnv) NoteDeadline(sub uint32, row *encoder.Row, leftMs int64) {
	if row.Attempts > immediateInterruptions { // a wait can follow this attempt, and the record is not at hand then
		e.ld.sessions.noteDeadline(interruptedJob{sub, place{row.Queue, row.Offset}}, leftMs)
	}
}
