package leader

import (
	"github.com/hashicorp/golang-lru/v2/simplelru"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/protocol"
)

// maxProgressNotes is how many progress notes are kept, in at most 25 MB. The oldest are evicted first, so notes of
// ended leases need no cleanup.
const maxProgressNotes = 1 << 16

// heldMessage names a lease and its holder. The messages of one pop share a token.
type heldMessage struct {
	session uint64
	token   uint64
	queue   uint16
	offset  uint64
}

// progressNote is the holder's last report on its work on a message.
type progressNote struct {
	atMs int64 // on the lease clock
	text string
}

// progressNotes holds the newest notes. The key includes the session, so a session cannot report on others' leases.
type progressNotes = simplelru.LRU[heldMessage, progressNote]

func newProgressNotes() *progressNotes {
	notes, err := simplelru.NewLRU[heldMessage, progressNote](maxProgressNotes, nil)
	if err != nil {
		panic(err) // only for a size below 1
	}
	return notes
}

// noteProgress stores the notes of a PROGRESS request.
func (ss *sessions) noteProgress(o *request.Request, r *protocol.ProgressRequest) {
	s, ok := ss.LiveSession(o, r.Session)
	if !ok {
		return
	}
	nowMs := ss.NowMs()
	for i := range r.Notes {
		x := &r.Notes[i]
		ss.progress.Add(heldMessage{r.Session, x.Token, x.Queue, x.Offset}, progressNote{nowMs - int64(x.AgoMs), x.Text})
		ss.stalls.MarkProgress(s.Slot, nowMs-int64(x.AgoMs))
	}
}
