package drill

import (
	"fmt"
	"math/rand/v2"
	"strconv"

	"github.com/leasemq/leasemq/client"
)

// blockKeys is the number of keys and of order keys that AddKeys chooses from.
const blockKeys = 64

// AddKeys gives keys and order keys to the messages of a batch that the producer will pack, so that a key identifies a
// member of a block. The bodies must be small enough for that.
func AddKeys(messages []*client.Message, random *rand.Rand) {
	isPackable := func(i int) bool { return i >= 0 && i < len(messages) && messages[i].Delay == 0 }
	for i, m := range messages {
		if isPackable(i) && (isPackable(i-1) || isPackable(i+1)) {
			m.Key, m.OrderKey = strconv.Itoa(random.IntN(blockKeys)), strconv.Itoa(random.IntN(blockKeys))
		}
	}
}

// BlockUse shows whether a run has tested blocks.
type BlockUse struct {
	// These counts are sums of samples, so only a count of 0 is exact.
	Stored    uint64 `json:"messages_stored"`
	Delivered uint64 `json:"messages_delivered"` // in whole blocks

	// These count the members that have keys from AddKeys.
	Retried uint64 `json:"members_retried"` // deliveries after a failed attempt
	Dead    uint64 `json:"members_dead"`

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

// CheckMembers is Check for a run that is long enough to have retried members and dead members.
func (u *BlockUse) CheckMembers() error {
	if u.isCounted && min(u.Retried, u.Dead) == 0 {
		return fmt.Errorf("bench: the run has not tested blocks: %d members with keys were retried, and %d were dead",
			u.Retried, u.Dead)
	}
	return u.Check()
}
