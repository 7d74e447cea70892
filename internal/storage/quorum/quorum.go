// Package quorum defines what a broker's engine and the Raft loop of a cluster node know of each other.
package quorum

import (
	"context"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/diskwatch"
)

// Quorum tells an engine what a majority of the cluster has stored and confirmed. It belongs to one engine: a node that
// reopens its engine makes a new Quorum. Any goroutine may call its methods.
//
// A round is one exchange in which a majority confirms that this node leads. Rounds are numbered from 1.
type Quorum interface {
	// Stable returns the end of the newest entry that is committed and is flushed on this node.
	Stable() uint64
	// Await waits until Stable has reached a position. It fails if ctx ends or the engine is being closed.
	Await(ctx context.Context, position uint64) error
	// NextRound returns the number of the next round that will begin.
	NextRound() uint64
	// Confirmed returns the newest round that a majority has confirmed.
	Confirmed() uint64
	// Confirm says that an answer waits for a round. If the answer is urgent, the round does not wait for any disk.
	Confirm(round uint64, urgent bool)
	// Kick says that records were flushed, and Appended that records were appended. They do not block, and must not be
	// called under the journal lock.
	Kick()
	Appended()
	// Linger lets the leader keep its next two entries up to d apart, so that the second has more records. It does not
	// block.
	Linger(d time.Duration)

	// MajorityIsFull reports whether too many nodes lack disk space for the cluster to accept more messages.
	MajorityIsFull() bool
	// MajorityRefusesResults reports whether too many nodes need their remaining disk space for acks.
	MajorityRefusesResults() bool
	// Followers returns what the leader knows of the disks of its followers. The result must not be changed.
	Followers() *FollowerDisks
	// RoomChanged says that this node has allocated a segment, or has failed to. It does not block.
	RoomChanged()
	// BaseFormat returns the format with which a leader begins if its log has an older one.
	BaseFormat() uint32
	// Peers describes the other members. It takes no lock.
	Peers() Peers
	// Fetch is mmaplog.Options.Fetch.
	Fetch(position uint64) ([]byte, error)
	// FetchFile is mmaplog.Options.FetchFile.
	FetchFile(dst []byte, position uint64) error

	// End returns the position at which the engine must cut its log when it opens, or 0.
	End() uint64
	// Flushed returns a position up to which the log is known to have been flushed before the engine opened, or 0.
	Flushed() uint64
	// Doubt is mmaplog.Options.OnDoubt.
	Doubt(position uint64) error
	// WallAheadMs returns a recent result of Store.WallAheadMs from before the engine opened, if there was one. It is
	// larger if a majority of the voters would otherwise be behind the delay clock.
	WallAheadMs() (ms int64, ok bool)
	// ReceiptKey returns the secret with which all nodes sign receipts, or nil if the engine must use its own.
	ReceiptKey() []byte
	// Attach is called once, when the engine has opened.
	Attach(Store)
}

// Store is an open engine as the Raft loop sees it. Its methods take the journal lock.
type Store interface {
	// Opened returns the position of the last ENTRY record that the log had when it was opened, or 0, and the result of
	// journal.Journal.CommittedAtOpen.
	Opened() (lastEntry, committed uint64)
	// ReceiptKey returns the secret with which the engine signs receipts.
	ReceiptKey() []byte
	// NewestSnapshot returns the position and the size of the newest snapshot, or zeroes.
	NewestSnapshot() (position uint64, bytes int64)
	// CheckSnapshots has the snapshots verified in the background, and the damaged ones replaced.
	CheckSnapshots()
	// CloseEntry appends an ENTRY record on the leader, and returns its position. If members is not nil, a MEMBERS
	// record with that payload precedes it, and e.Members is set.
	CloseEntry(term uint64, e *codec.Entry, members []byte) (position uint64, err error)
	// AwaitRoom waits until Follow can probably take so many bytes without waiting. It returns an error instead of waiting
	// for disk space, because the node must still receive the leader's reports to free its disk.
	AwaitRoom(ctx context.Context, bytes int) error
	// Follow appends and applies the records of mmaplog.Log.AppendRecords, whose checksums the caller has verified. It
	// waits for room in the log's buffer. After an error the engine must be closed.
	Follow(ctx context.Context, records []byte) error
	// WallAheadMs returns by how much this machine's wall clock is ahead of the cluster's delay clock. ok is false until
	// the engine leads or has received the leader's clocks.
	WallAheadMs() (ms int64, ok bool)
	// Advanced says that Stable or Confirmed has moved.
	Advanced()
	// Reads returns the watches on the reads of messages for pops, and of the queue index. It takes no lock.
	Reads() (pops, index *diskwatch.Watch)
	// Reread repeats a read of one of those watches, without being watched. It returns nil if the data is no longer
	// there or is proven damaged, which says nothing against the disk. It takes no lock.
	Reread(diskwatch.Place) error
	// FollowersChanged says that the result of Quorum.Followers has changed.
	FollowersChanged()
	// DiskIsShort reports whether the disk is too full for more messages.
	DiskIsShort() bool
	// HasRoomForResults reports whether the disk can take results without using the space that acks need.
	HasRoomForResults() bool
	// SpareBytes returns how much more of the disk can be used before it is short. It is negative if that much is
	// missing.
	SpareBytes() int64
	// GrowthBytes returns the total size of the segments that the disk still has space for.
	GrowthBytes() int64
	// LogIsTooLong reports whether the log exceeds one of its size limits.
	LogIsTooLong() bool
	// Format returns the newest format version that the log may contain. It takes no lock.
	Format() uint32
	// RaiseFormat appends a FORMAT record for codec.NewestFormat. It returns the refusal of journal.Tx.Write.
	RaiseFormat() error
	// StateCheck returns the newest check of the state, or the zero value.
	StateCheck() StateCheck
}

// FollowerDisks sums up the disks of a leader's followers.
type FollowerDisks struct {
	// End is the log position up to which enough followers have allocated segments to commit a record. It is
	// math.MaxInt64 if no limit is known.
	End uint64
	// Full says that End cannot move until a follower has freed some space.
	Full bool
	// Reach is what End can become when the followers use their free space, and delete the segments that the leader has
	// deleted. It is 0 if no limit is known.
	Reach uint64
	// AnyShort says that the disk of some follower is too full for more messages.
	AnyShort bool
	// AnyDeleting says that a follower with a full disk has segments that the leader has deleted.
	AnyDeleting bool
}

// Peers sums up the newest reports of the other members of a cluster.
type Peers struct {
	// SpareBytes is the least Store.SpareBytes of the members that answer.
	SpareBytes int64
	// Disks describes the disks of those members.
	Disks []PeerDisk
}

// PeerDisk describes the disk of another member.
type PeerDisk struct {
	SpareBytes int64  // its Store.SpareBytes, but at most 0 if it refuses sends
	First, End uint64 // the positions at which its segment files begin and end
}

// StateCheck is a hash of the state at an entry. All nodes hash their states at the same entries.
type StateCheck struct {
	Term     uint64 `json:"term"`
	Position uint64 `json:"position"`
	Hash     uint64 `json:"hash"`
}

// MaxReadyLag is how long a write may wait before a node, or a single broker, counts as not ready.
const MaxReadyLag = 5 * time.Second
