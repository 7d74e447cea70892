package reindex

import (
	"errors"

	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/mmaplog"
)

// Rewrite stores the index entries of some queues again, for the records that scan passes to its argument in log order.
// That gives checksums to entries that have none, and repairs a file whose pages are right only in the page cache.
// The records must be stable. Unlike a repair, Rewrite draws no conclusion from a record that scan omits.
//
// It returns the number of entries that were wrong, and the errors of scan and of the index.
func (m *Mender) Rewrite(names []state.QueueName, scan func(each func(mmaplog.Record)) error) (wrong int, err error) {
	c := &comparison{o: &m.o, queues: map[state.QueueName]*queueComparison{}, writeAll: true}
	for _, name := range names {
		c.queues[name] = &queueComparison{queueProgress: queueProgress{name: name}}
	}
	err = scan(func(r mmaplog.Record) {
		if len(names) == 0 {
			return
		}
		// A record that cannot be decoded has no entries to store.
		_ = forEachEntry(&r, m.o.Journal.SegmentBytes(), func(name state.QueueName, offset uint64, entry consumequeue.Entry) error {
			if q := c.queues[name]; q != nil && q.err == nil {
				c.failIfError(q, c.add(q, offset, entry))
			}
			return nil
		})
		c.limitBuffers()
	})
	for _, q := range c.queues {
		if c.failIfError(q, c.flush(q)); !q.deleted {
			err = errors.Join(err, q.err)
		}
		wrong += q.rewritten
	}
	m.stored.Add(uint64(wrong))
	return wrong, err
}
