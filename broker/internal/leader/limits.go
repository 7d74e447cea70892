package leader

import "github.com/leasemq/leasemq/broker/internal/leader/pick"

const (
	// The following sizes are worst cases, which are reserved in the log's buffer before a request is decided. A pop
	// may create a topic and a subscription of 1,024 queues, grant maxGrantRuns runs, and release the 256 leases of a
	// lost answer.
	maxGrantRuns       = 512
	maxPopLogBytes     = 64 << 10
	maxSessionEndBytes = 160 << 10 // a SESSION_END of 4,096 leases, 30 bytes each, and a SESSION_START
	changeBytes        = 272       // one change, with a separate record for its checkpoint
	reclaimBytes       = 128       // one reclaimed lease, with a record of its own

	// The following limits bound the work in one hold of the journal lock. A SEND and a REGISTER with receipts are not
	// split, and have up to 4,096 entries. A request that scans everything gets its own hold (Handler.Alone). Deleting,
	// purging, resetting and changing a filter are not bounded: they handle all leases and waiting pops of the topic or
	// group in one hold.

	// sessionWeight is the cost of ending a session, in addition to its leases, waiting pops and shares.
	sessionWeight = 4
	// expireSlice is how many timers one hold handles.
	expireSlice = 1000
	// skipSlice is how many offsets one pop may skip by its filter in one hold.
	skipSlice = 4096
	// maxGrantKeys is how many messages one pop may grant or block in one hold.
	maxGrantKeys = 2048
	// blockRounds is how often a new pop tries again in the same hold if it has only blocked messages so far.
	blockRounds = 4
	// serveSlice is how many messages one hold grants to waiting pops.
	serveSlice = 4096
	// While clients have much unread output, a pop costs popWeight plus its messages, times congestedWeight.
	popWeight, congestedWeight = 8, 16

	// maxPopsWithBuffers is how many waiting pops of a connection keep the buffers for their answers.
	maxPopsWithBuffers = 64
)

// maxGrantSize bounds one grant record.
var maxGrantSize = pick.RecordSize{Runs: maxGrantRuns, Skipped: skipSlice, Keys: maxGrantKeys}
