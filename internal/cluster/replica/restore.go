package replica

import (
	"errors"
	"fmt"
	"slices"

	"github.com/leasemq/leasemq/internal/system/readfault"
	"github.com/leasemq/leasemq/mmaplog"
)

// Fetch implements quorum.Quorum. It asks the peers one after the other. A record counts as lost only if every other
// voter has said that its own copy is damaged.
func (n *instance) Fetch(position uint64) ([]byte, error) {
	// Other nodes may have other records where this log is not committed. While the engine opens, it reads only
	// records that a snapshot covers or that the replay has found good.
	if stable := n.Stable(); stable != 0 && position >= stable {
		return nil, mmaplog.ErrRestorePending
	}
	result := mmaplog.ErrNoGoodCopy
	for _, x := range n.sources() {
		answer := n.askSource(x, note{Kind: noteRecord, Position: position})
		if len(answer.data) > 0 {
			return answer.data, nil
		} else if !answer.Damaged && !x.Learner {
			result = mmaplog.ErrRestorePending
		}
	}
	return nil, result
}

// FetchFile implements quorum.Quorum.
func (n *instance) FetchFile(dst []byte, position uint64) error {
	if position+uint64(len(dst)) <= n.Stable() {
		for _, x := range n.sources() {
			if answer := n.askSource(x, note{Kind: noteSegment, Position: position, Bytes: len(dst)}); len(answer.data) == len(dst) {
				copy(dst, answer.data)
				return nil
			}
		}
	}
	return fmt.Errorf("no other node can send the log at position %d now", position)
}

// sources returns the other members, beginning with the one that last sent data. A repair needs many requests, which
// must not each wait for a node that is down.
func (n *instance) sources() (list []member) {
	for _, x := range n.r.dir.load().Members.Nodes {
		if x.ID == n.lastSource.Load() {
			list = slices.Insert(list, 0, x)
		} else if x.ID != n.opens.ID {
			list = append(list, x)
		}
	}
	return list
}

// askSource returns a member's answer, which is empty if the member cannot be reached.
func (n *instance) askSource(x member, request note) *note {
	k := n.r.links[x.Name]
	if k == nil {
		return &note{}
	}
	answer, err := n.r.ask(n.ctx, k, request)
	if err != nil {
		return &note{}
	}
	if len(answer.data) > 0 {
		n.lastSource.Store(x.ID)
	}
	return answer
}

// readCommitted returns the record at a position for a peer. It returns neither if this node does not know.
func (n *instance) readCommitted(position uint64) (raw []byte, damaged bool) {
	if position >= n.Stable() {
		return nil, false
	}
	h, err := n.entries.log.ReadHeader(position)
	if err == nil {
		raw = make([]byte, h.Length)
		err = n.entries.log.ReadAt(raw, position)
	}
	if err != nil {
		return nil, readfault.IsDamage(err) || errors.Is(err, mmaplog.ErrRemoved)
	}
	return raw, false
}

// restoreFrom restores the first damaged record that begins in a range of the log. It waits for the network.
func (n *instance) restoreFrom(begin, end uint64) {
	if !n.restoring.CompareAndSwap(false, true) {
		return
	}
	defer n.restoring.Store(false)
	log := n.entries.log
	bad, ok := errors.AsType[*mmaplog.RecordError](log.Scan(n.ctx, begin, end, func(mmaplog.Record) error { return nil }))
	if !ok {
		return
	}
	if err := log.Restore(bad.Position); err != nil && n.ctx.Err() == nil {
		n.r.logger.Error("a damaged record that another node needs cannot be restored", "position", bad.Position, "error", err)
		sleep(n.ctx, answerTime)
	}
}
