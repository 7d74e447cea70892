// Package enginehook has the options of an engine that only this module sets: those that join it to a cluster, a standby or
// the HTTP ports, and those for tests.
package enginehook

import (
	"context"
	"os"

	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/state/sites"
	"github.com/leasemq/leasemq/internal/storage/quorum"
	"github.com/leasemq/leasemq/internal/system/loginlimit"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// Options is the type of broker.Options.Internal. The zero value gives a single broker.
type Options struct {
	// Standby makes Open return an engine that only answers queries, until Engine.Lead is called.
	Standby bool
	// Quorum makes the engine a node of a cluster, which follows until Engine.Lead is called.
	Quorum quorum.Quorum
	// LoginLimit is the limit on wrong passwords that the engine shares with the HTTP ports. If it is nil, the engine has
	// its own limit.
	LoginLimit *loginlimit.Limit
	// FrontStats, if set, returns network metrics that STATS adds to its answer. Event loops call it.
	FrontStats func() []protocol.Stat
	// Cluster marks the engine as a node of a cluster. It then never tells clients that their leases stand still, and
	// raises close graces to protocol.ClusterCloseGraceMs. The network server needs its own Options.Cluster too.
	Cluster bool
	// Members, if set, returns the answer to LIST_MEMBERS. Event loops call it without the journal lock, so it must not
	// block.
	Members func() protocol.ListMembersAnswer
	// ChangeCluster, if set, serves CHANGE_CLUSTER. A worker calls it, and it must return soon after ctx has ended.
	ChangeCluster func(ctx context.Context, r protocol.ChangeClusterRequest) error
	// CheckReturn, if set, may refuse a MOVE that would raise the number of the site. It gets the site's facts and the
	// engine's epoch. A worker calls it, and it must return soon after ctx has ended.
	CheckReturn func(ctx context.Context, f sites.Facts, epoch uint32) error

	// The remaining fields are for tests.

	Manual bool // no ticker: the test calls Tick
	Verify bool // check the invariants after every hold of the journal lock
	// Observe is called under the journal lock after every record if Verify is set. hash describes the state that a
	// replay of the log up to end must produce.
	Observe func(end uint64, hash func() state.Hash)
	// BeforeFire is called after due messages are taken from the delay index and before their FIRE record is written.
	BeforeFire func()
	Seed       uint64     // the seed of the jitter; 0 picks a random seed
	FS         mmaplog.FS // nil means the real file system
	// IndexFile opens the files of the queue index. The default is consumequeue.OpenFile.
	IndexFile func(path string, size int64) (consumequeue.File, error)
	// IndexRead reads entries from a file of the queue index. The default is os.File.ReadAt.
	IndexRead func(f *os.File, b []byte, off int64) (int, error)
}
