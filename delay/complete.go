package delay

import (
	"errors"
	"slices"

	"github.com/leasemq/leasemq/mmaplog"
)

// This file tracks whether the index is complete. A block that cannot be read, for any reason, is skipped so that the
// other entries are still delivered. Its entries are also in the log. Until a repair has added them again, the index is
// incomplete, and every manifest that is written says so.

// Anchor identifies a point in a particular log by a position and the record that ends there.
type Anchor struct {
	Position uint64
	Last     uint64 // position of the record that ends at Position
	CRC      uint32 // checksum of that record
}

// gap records why entries may be missing. Every new loss allocates a new gap, so a repair can detect a further loss by
// comparing pointers.
type gap struct{ why error }

// Missing returns the reason why the index may lack entries that were added and are not done, or nil if it is complete.
// It takes no lock.
func (x *Index) Missing() error {
	if g := x.gap.Load(); g != nil {
		return g.why
	}
	return nil
}

// Miss marks the index as incomplete for the reason why.
func (x *Index) Miss(why error) { x.gap.Store(&gap{why}) }

// Mend repairs the index by calling addAll, which must add the entries of all pending messages again. If addAll
// succeeds, the index is complete, unless another loss was found in the meantime. On the same condition, an error
// that matches mmaplog.ErrRestorePending becomes the result of Missing.
func (x *Index) Mend(addAll func() error) error {
	before := x.gap.Load()
	if err := addAll(); err != nil {
		if errors.Is(err, mmaplog.ErrRestorePending) {
			x.gap.CompareAndSwap(before, &gap{err})
		}
		return err
	}
	x.gap.CompareAndSwap(before, nil)
	return nil
}

// skipBadBlock handles a failed read of the block that holds entry at of run r, and returns the index of the first
// entry after that block. The first failure of a block marks the index as incomplete. missing is the result of Missing,
// so it is nil if the index was repaired after that first failure. The caller must hold mu.
func (x *Index) skipBadBlock(r *run, at uint64, why error) (next uint64, missing error) {
	block := at / blockEntries
	if !slices.Contains(r.badBlocks, block) {
		r.badBlocks = append(r.badBlocks, block)
		x.stats.damaged.Add(1)
		x.Miss(why)
	}
	return (block + 1) * blockEntries, x.Missing()
}

// ErrNotSaved is the result of Missing if no complete index was saved in the directory, as opposed to a damaged one.
var ErrNotSaved = errors.New("no complete index was saved")
