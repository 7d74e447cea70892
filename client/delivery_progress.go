package client

import (
	"context"
	"fmt"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// progressDelay is how long a new note waits to be sent. Most jobs end sooner, and so cost no request.
const progressDelay = 500 * time.Millisecond

// progressNote is a handler's latest progress report for a message.
type progressNote struct {
	text string
	at   time.Time
	sent bool // it has been sent to the broker, or is in flight
}

// Progress reports that the work is advancing, with an optional short note such as "page 7 of 12". Calls are cheap. The
// first 255 bytes of the latest note reach the broker within about a second, which shows them with the lease and to
// callers that inspect the job. The note is not durable; use SaveCheckpoint to resume after a crash.
//
// In a Consumer's handler, Progress also restarts ConsumerOptions.ProgressTimeout, and a stall is reported with the
// last note. In RunAssigned, the note is not sent to the broker.
func (d *Delivery) Progress(note string) {
	if d.turn != nil { // notes are shown with leases, which assigned messages do not have
		now := time.Now()
		d.turn.lastProgress.Store(&progressMark{now, note})
		d.session.handledAt.Store(now.UnixNano())
		return
	}
	held := d
	if d.run != nil {
		held = d.run.noteProgress(d, note)
	}
	if held.session == nil { // a Delivery that a handler's unit test has built
		d.offline.noteProgress(note)
		return
	}
	held.session.noteProgress(held, progressNote{text: note, at: time.Now()})
}

func (s *Session) noteProgress(d *Delivery, note progressNote) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if note.at.After(s.progressAt) {
		s.progressAt = note.at
	}
	if d.over {
		return
	}
	if s.notes == nil {
		s.notes = map[*Delivery]*progressNote{}
	}
	old := s.notes[d]
	if old == nil {
		old = new(progressNote)
		s.notes[d] = old
	}
	if note.text == "" {
		note.text = old.text
	}
	if note.text != old.text { // for a note that has only become younger, the next heartbeat is early enough
		s.scheduleProgress()
	}
	*old = note
}

// scheduleProgress has the unsent notes sent after progressDelay. The caller holds s.mu.
func (s *Session) scheduleProgress() {
	if s.notesScheduled {
		return
	}
	s.notesScheduled = true
	time.AfterFunc(progressDelay, func() {
		s.mu.Lock()
		s.notesScheduled = false
		ended := s.err != nil
		if s.sendingNotes && !ended {
			s.scheduleProgress()
		}
		s.mu.Unlock()
		if !ended {
			s.sendProgress()
		}
	})
}

// sendProgress sends the unsent progress notes, without waiting for the answer. If that fails, they are sent again
// after a later heartbeat.
func (s *Session) sendProgress() {
	request, told := s.unsentProgress()
	if len(told) == 0 {
		return
	}
	x := s.client.link.newCall(protocol.OpProgress, 0, 1<<minFrameClass)
	x.frame.b = request.Append(x.frame.b)
	x.maxOffline = s.interval
	x.notify = func(x *call) {
		failed := x.err != nil
		s.client.link.free(x)
		s.mu.Lock()
		defer s.mu.Unlock()
		s.sendingNotes = false
		if failed {
			for _, note := range told {
				note.sent = false
			}
		}
	}
	if err := s.client.link.submit(x); err != nil {
		x.err = err
		x.notify(x)
	}
}

// unsentProgress builds a request from the unsent notes and marks them as sent. It returns no notes while another such
// request is in flight.
func (s *Session) unsentProgress() (request protocol.ProgressRequest, told []*progressNote) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.sendingNotes || len(s.notes) == 0 {
		return request, nil
	}
	epoch := s.brokerEpoch.Load()
	forgotten := epoch != s.notesEpoch
	s.notesEpoch = epoch
	if forgotten { // a restarted broker has lost the notes
		for _, note := range s.notes {
			note.sent = false
		}
	}
	request.Session = s.id
	for d, note := range s.notes {
		if note.sent {
			continue
		}
		if len(told) == protocol.MaxProgressNotes {
			s.scheduleProgress()
			break
		}
		note.sent = true
		told = append(told, note)
		request.Notes = append(request.Notes, protocol.ProgressNote{
			Token: d.Token, Queue: uint16(d.Queue), Offset: d.Offset, AgoMs: uint32(min(time.Since(note.at).Milliseconds(), 1<<32-1)), Text: reasonText(note.text),
		})
	}
	s.sendingNotes = len(told) > 0
	return request, told
}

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
// ErrNotLeased in RunAssigned.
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
	if d.beginAcksForSave(s) {
		defer s.client.link.wakeWriter()
	}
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
	return d.unlessBatchContinues(err)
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
			Op: Op(op), Status: StatusTooLarge, Detail: MaxCheckpointBytes,
			Message: fmt.Sprintf("checkpoint of %d bytes, limit %d", n, MaxCheckpointBytes),
		}
	}
	return nil
}
