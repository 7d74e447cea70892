package drill

import "fmt"

// BlockUse shows whether a run has tested blocks. Its counts are sums of samples, so only a count of 0 is exact.
type BlockUse struct {
	Stored    uint64 `json:"messages_stored"`
	Delivered uint64 `json:"messages_delivered"` // in whole blocks

	isCounted bool // the previous release has no blocks
}

// Add adds the metrics of a broker.
func (u *BlockUse) Add(metrics map[string]uint64) {
	stored, isCounted := metrics["messages_stored_in_blocks"]
	u.Stored, u.isCounted = u.Stored+stored, u.isCounted || isCounted
	u.Delivered += metrics["messages_delivered_in_blocks"]
}

// Check returns an error if a broker that has blocks has stored none, or has delivered none whole.
func (u *BlockUse) Check() error {
	if u.isCounted && min(u.Stored, u.Delivered) == 0 {
		return fmt.Errorf("bench: the run has not tested blocks: %d messages were stored in blocks, and %d were delivered in them",
			u.Stored, u.Delivered)
	}
	return nil
}
