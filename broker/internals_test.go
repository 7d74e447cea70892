package broker

import (
	"time"

	"github.com/leasemq/leasemq/broker/internal/front"
	"github.com/leasemq/leasemq/broker/internal/leader"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/protocol"
)

// The tests of this package drive the whole engine. These are the values of internal constants that they rely on.
const (
	backupIdle       = time.Minute
	deadTopicKeyMs   = 3_600_000
	defaultQueues    = 8
	evictChunk       = 8 << 20
	failedLogin      = time.Second
	markSlice        = 4096
	maxBackups       = 4
	minRetryAfter    = 100 * time.Millisecond
	misplacedWaitMs  = 5000
	popOutput        = 4 << 20
	throttleLogEvery = time.Minute
)

var manageAll = protocol.UserRight{Actions: protocol.MayManage, Pattern: "*"}

// enter takes the journal lock. The caller must unlock the node.
func (e *Engine) enter() *node.Node {
	e.node.Lock()
	return e.node
}

func (e *Engine) leader() *leader.Leader { return e.front.Leader() }

// inspect describes the rig's loop and, unless c is nil, a connection.
func (r *rig) inspect(c Peer) front.Inspection { return r.e.front.Inspect(r.loop, c) }

// served reports whether the engine has a handler for an opcode.
func (e *Engine) served(code protocol.Opcode) bool {
	_, query := e.front.Queries.Handlers()[code]
	return query || e.leader().Handler(code) != nil
}
