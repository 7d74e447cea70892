package client

import (
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// progressNote is what was said last of the work on a message.
type progressNote struct {
	text string
	at   time.Time
	told bool // the broker has it, or gets it
}

// Progress reports that the work is advancing, with an optional short note such as "page 7 of 12". Calls are cheap. The
// next heartbeat carries the first 255 bytes of the latest note to the broker, which shows it with the lease. The note
// is not durable; use SaveCheckpoint to resume after a crash.
//
// In a Consumer's handler, Progress also restarts ConsumerOptions.ProgressTimeout, and a stall is reported with the
// last note. In RunAssigned, the note is not sent to the broker.
func (d *Delivery) Progress(note string) {
	if d.turn != nil { // the broker shows notes with leases
		now := time.Now()
		d.turn.marked.Store(&progressMark{now, note})
		d.session.handledAt.Store(now.UnixNano())
		return
	}
	held := d
	if d.run != nil {
		held = d.run.noteProgress(d, note)
	}
	if held.session == nil { // it is of a test of a handler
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
	if old := s.notes[d]; old != nil {
		if note.text == "" {
			note.text = old.text
		}
		*old = note
	} else {
		s.notes[d] = &note
	}
}

// tellProgress sends the notes that the broker does not have. Nobody waits for the answer: what is not told goes with a
// later heartbeat.
func (s *Session) tellProgress() {
	if !s.client.link.limits.Load().progress {
		return
	}
	request, told := s.untoldProgress()
	if len(told) == 0 {
		return
	}
	x := s.client.link.newCall(protocol.OpProgress, 0, 1<<leastFrameClass)
	x.frame.b = request.Append(x.frame.b)
	x.mostAway = s.interval
	x.notify = func(x *call) {
		failed := x.err != nil
		s.client.link.free(x)
		s.mu.Lock()
		defer s.mu.Unlock()
		s.telling = false
		if failed {
			for _, note := range told {
				note.told = false
			}
		}
	}
	if err := s.client.link.submit(x); err != nil {
		x.err = err
		x.notify(x)
	}
}

// untoldProgress is a request with notes that the broker does not have, unless one is under way.
func (s *Session) untoldProgress() (request protocol.ProgressRequest, told []*progressNote) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.telling || len(s.notes) == 0 {
		return request, nil
	}
	epoch := s.brokerEpoch.Load()
	forgotten := epoch != s.notesEpoch
	s.notesEpoch = epoch
	if forgotten { // the broker has been started anew
		for _, note := range s.notes {
			note.told = false
		}
	}
	request.Session = s.id
	for d, note := range s.notes {
		if note.told {
			continue
		}
		if len(told) == protocol.MaxProgressNotes {
			break
		}
		note.told = true
		told = append(told, note)
		request.Notes = append(request.Notes, protocol.ProgressNote{
			Token: d.Token, Queue: uint16(d.Queue), Offset: d.Offset, AgoMs: uint32(min(time.Since(note.at).Milliseconds(), 1<<32-1)), Text: reasonText(note.text),
		})
	}
	s.telling = len(told) > 0
	return request, told
}
