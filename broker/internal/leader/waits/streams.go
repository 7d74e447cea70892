package waits

import (
	"sync"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// streams remembers where the output that a client has received ends. The request for the output after that is exempt
// from its user's rates, so that following a job counts as one request. It is safe for concurrent use.
type streams struct {
	mu      sync.Mutex
	readers map[streamEnd]int
}

type streamEnd struct {
	id     codec.MessageID
	offset uint32
}

// add notes an answer that has output of an open job.
func (s *streams) add(a *protocol.WaitAnswer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.readers == nil || len(s.readers) >= protocol.MaxWaits { // readers that have left would pile up
		s.readers = map[streamEnd]int{}
	}
	s.readers[streamEnd{a.MessageID, a.Offset + uint32(len(a.Output))}]++
}

// Continues reports whether r asks for the output after an earlier answer. Each answer has one continuation. It needs no
// lock.
func (c *Conn) Continues(r *protocol.WaitRequest) bool {
	s, end := &c.streams, streamEnd{r.MessageID, r.Offset}
	s.mu.Lock()
	defer s.mu.Unlock()
	n := s.readers[end]
	if delete(s.readers, end); n > 1 {
		s.readers[end] = n - 1
	}
	return n > 0
}
