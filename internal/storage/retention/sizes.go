package retention

import (
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/state"
)

// A message has two sizes. They are equal for a message that has a record of its own.

// logBytes returns the space that a message takes in the log. The size limits of topics count it.
func logBytes(entry consumequeue.Entry) int64 { return int64(state.LogBytes(entry)) }

// copyBytes returns the space that a copy of a message needs. The plan for a segment counts it.
func copyBytes(entry consumequeue.Entry) int64 { return int64(codec.Padded(int(entry.Size))) }
