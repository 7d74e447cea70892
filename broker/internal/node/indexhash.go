package node

import (
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/cespare/xxhash/v2"

	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/internal/storage/journal"
)

// IndexHash hashes the entries of all queues and of all pending delayed messages. It takes the lock. While an entry
// waits for its repair, the error is a *consumequeue.HoleError.
func (nd *Node) IndexHash() (sum uint64, err error) {
	type span struct {
		topic      uint32
		queue      uint16
		begin, end uint64
	}
	var spans []span
	var logStart uint64
	nd.Hold(func(*journal.Tx) {
		t := nd.State.Topics
		logStart = t.LogStart()
		for _, slot := range t.Sorted() {
			for i, q := range t.QueuesOf(slot) {
				spans = append(spans, span{t.At(slot).ID, uint16(i), t.Queue(q).Begin, t.Queue(q).Next})
			}
		}
	})
	h := xxhash.New()
	for _, s := range spans {
		entries := make([]consumequeue.Entry, s.end-s.begin)
		n, readErr := nd.Index.Read(s.topic, s.queue, s.begin, entries)
		if hole := slices.Index(entries[:n], consumequeue.Entry{}); hole >= 0 {
			readErr = &consumequeue.HoleError{Topic: s.topic, Queue: s.queue, Offset: s.begin + uint64(hole)}
		}
		err = errors.Join(err, readErr)
		// A rebuilt index has only placeholders for deleted records.
		fmt.Fprint(h, s, slices.DeleteFunc(entries, func(e consumequeue.Entry) bool { return e.Position < logStart }))
	}
	for kind := range delay.Kind(delay.Kinds) {
		err = errors.Join(err, nd.Delays.Index.Each(kind, math.MinInt64, math.MaxInt64, func(e delay.Entry) bool {
			nd.Hold(func(*journal.Tx) {
				if nd.State.Delayed.Pending(e.Number) {
					fmt.Fprint(h, e)
				}
			})
			return true
		}))
	}
	return h.Sum64(), err
}
