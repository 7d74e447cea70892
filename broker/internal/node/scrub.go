package node

import (
	"context"

	"github.com/leasemq/leasemq/broker/internal/scrub"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
)

// prepareScrubber connects the background check to the node. A follower starts it at once, and a single broker when it
// leads.
func (nd *Node) prepareScrubber() {
	nd.Scrubber.Options = scrub.Options{
		Dir: nd.Options.Dir, FS: nd.Options.FS, Journal: nd.Journal, Index: nd.Index, Mender: nd.Mender, Logger: nd.Logger,
		Queues:   nd.queuesWithMessages,
		Locate:   nd.Messages.Locate,
		Snapshot: func(ctx context.Context) error { _, err := nd.Snapshot(ctx); return err },
	}
}

func (nd *Node) startScrubber() {
	if !nd.Options.Manual {
		nd.Scrubber.Start()
	}
}

// queuesWithMessages takes the lock.
func (nd *Node) queuesWithMessages() (names []state.QueueName) {
	nd.Hold(func(*journal.Tx) {
		for q := range nd.State.Topics.Ends() {
			if q.Begin < q.End {
				names = append(names, state.QueueName{Topic: q.Topic, Queue: q.Queue})
			}
		}
	})
	return names
}

// CheckSnapshots implements quorum.Store.
func (f *follower) CheckSnapshots() { f.Scrubber.CheckSnapshotsSoon() }
