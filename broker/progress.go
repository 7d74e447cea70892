package broker

import (
	"github.com/hashicorp/golang-lru/v2/simplelru"

	"github.com/leasemq/leasemq/protocol"
)

// mostProgress is how many notes of progress are kept. The oldest go first, so those of leases that are over need no
// care. With texts of full length it is 25 MB.
const mostProgress = 1 << 16

// heldMessage names a lease and its holder. The messages of one pop share a token.
type heldMessage struct {
	session uint64
	token   uint64
	queue   uint16
	offset  uint64
}

// progressNote is what the holder of a message has said last of its work on it.
type progressNote struct {
	atMs int64 // on the lease clock
	text string
}

// progressNotes are the newest notes. A session can say nothing of what others hold.
type progressNotes = simplelru.LRU[heldMessage, progressNote]

func newProgressNotes() *progressNotes {
	notes, err := simplelru.NewLRU[heldMessage, progressNote](mostProgress, nil)
	if err != nil {
		panic(err) // of a size below 1 only
	}
	return notes
}

// noteProgress keeps what a session says of its work.
func (e *section) noteProgress(o *op, r *protocol.ProgressRequest) {
	s, status, why := e.session(r.Session)
	if status != protocol.OK {
		o.status, o.why = status, why
		return
	}
	nowMs := e.lease.Fine(e.clock.Mono())
	for i := range r.Notes {
		x := &r.Notes[i]
		e.progress.Add(heldMessage{r.Session, x.Token, x.Queue, x.Offset}, progressNote{nowMs - int64(x.AgoMs), x.Text})
		e.getsOn(s.Slot, nowMs-int64(x.AgoMs))
	}
}

// progressOf is what the holder of a message has said last of its work on it, and how long ago; 0: nothing.
func (e *section) progressOf(m heldMessage, nowMs int64) (text string, agoMs uint64) {
	x, ok := e.progress.Peek(m)
	if !ok {
		return "", 0
	}
	return x.text, uint64(max(nowMs-x.atMs, 1))
}
