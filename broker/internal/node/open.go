package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/leasemq/leasemq/broker/internal/receipt"
	"github.com/leasemq/leasemq/broker/internal/stats"
	"github.com/leasemq/leasemq/broker/internal/tasks"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/actionlog"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/quorum"
	"github.com/leasemq/leasemq/internal/storage/reindex"
	"github.com/leasemq/leasemq/internal/storage/scheduler"
	"github.com/leasemq/leasemq/internal/storage/stored"
	"github.com/leasemq/leasemq/internal/system/loginlimit"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/mmaplog"
)

// New returns a node that is not open yet.
func New(o Options) *Node {
	o.Logger = cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
	o.LoginLimit = cmp.Or(o.LoginLimit, loginlimit.New(o.Logger))
	if o.Clock == nil {
		o.Clock = journal.SystemClock()
	}
	if o.FS == nil {
		o.FS = mmaplog.OS
	}
	o.FS = mmaplog.Tolerant(o.FS, o.Logger)
	nd := &Node{Options: o, failed: make(chan struct{}), Reader: Reader{
		Logger: o.Logger, Clock: o.Clock, Limits: o.Limits.withDefaults(),
		Measures: stats.NewLeases(o.Clock.Mono()), Flushes: stats.NewFlushes(),
		Tasks: tasks.NewTable(), Reasons: tasks.NewReasons(),
		OutboxRelays: OutboxRelays{assumed: o.AssumeOutbox},
	}}
	nd.node = nd
	nd.Ctx, nd.cancel = context.WithCancel(context.Background())
	nd.stateBudgetBytes = stateBudgetBytes(processMemoryBytes(os.DirFS("/")))
	nd.hasExplicitUnsettled = o.Limits.Unsettled > 0
	nd.setAdjustable(Adjustable{o.Limits, o.Retention, o.Watermark, o.SnapshotBytes})
	nothing := func() {}
	nd.SetLeader(Hooks{nothing, func(uint32, uint16) {}, nothing, nothing, nothing})
	return nd
}

// Open recovers the data directory: it loads the newest snapshot, replays the log and brings the indexes up to date. It
// appends nothing. Open, Start, Interrupt, Close and Abort must be called without the lock.
func (nd *Node) Open(front Front) error {
	nd.front = front
	warnOfLittleMemory(nd.Logger, stats.MemoryBytes())
	if err := nd.recoverState(); err != nil {
		nd.release()
		return err
	}
	nd.openActions()
	nd.prepareScrubber()
	nd.PeekWorkers.Start(1)
	nd.FindWorkers.Start(1)
	nd.ScanWorkers.Start(1)
	nd.CensusWorkers.Start(1)
	nd.ages.start()
	nd.watching.Go(nd.watchReads)
	if nd.Options.Quorum == nil {
		nd.watching.Go(nd.watchCommits)
	}
	if nd.Options.ChangeCluster != nil {
		nd.ClusterWorkers.Start(2) // the second one refuses a change while the first one waits
	}
	if nd.Options.Quorum == nil {
		return nil
	}
	nd.follower = &follower{Node: nd}
	err := nd.follower.startFollowing()
	if err != nil {
		nd.Abort()
		return err
	}
	nd.startScrubber()
	return nil
}

func (nd *Node) recoverState() (err error) {
	o := &nd.Options
	if o.Quorum == nil {
		if err := cmp.Or(quorum.RefuseMember(o.FS, o.Dir), quorum.RefuseStandby(o.Dir)); err != nil {
			return err
		}
	}
	_, err = os.Stat(nd.indexDir())
	nd.indexWasAbsent = errors.Is(err, fs.ErrNotExist)
	nd.TailMayBeLost = nd.indexWasAbsent // a restored backup has no index
	if err = nd.openIndex(); err != nil {
		return err
	}
	nd.Journal = journal.New(journal.Options{
		Log: mmaplog.Options{
			Dir: o.Dir, IO: o.IO, Policy: o.Fsync, Interval: o.FsyncInterval, FS: o.FS, Logger: nd.Logger,
			SegmentBytes: o.SegmentBytes, RingBytes: o.RingBytes, OpenSegments: openSegments(FileLimit()),
			OnCommit: nd.front.Committed, OnFlush: nd.onFlush, OnAllocate: nd.onAllocate, OnRoom: nd.onSegment, OnFail: nd.Fail,
		},
		Clock: nd.Clock, LockWait: o.LockWait, Quorum: o.Quorum, Found: nd.beforeReplay, Replayed: nd.replayed,
		Sync: nd.syncIndexes, Misfit: nd.misfit, CheckDisk: nd.checkDiskFor, Failed: nd.HasFailed.Load,
		Verify: o.Verify, RequireWrite: o.Verify, Observe: o.Observe, MaxKeptKeys: maxKeptKeys(nd.stateBudgetBytes),
	})
	nd.Tx, nd.Lease, nd.Delay = nd.Journal.Unshared(), &nd.Journal.Lease, &nd.Journal.Delay
	if err = nd.Journal.Open(); err != nil {
		return err
	}
	nd.Log = nd.Journal.Log()
	found := nd.Log.Recovery()
	nd.Limits.fit(nd.Log.MaxRecord())
	if nd.secret, err = loadKey(o.Dir, found.Records == 0 && found.From == 0, o.Quorum); err != nil {
		return err
	}
	nd.Key = receipt.NewKey([lease.KeyBytes]byte(nd.secret))
	if err := nd.finishIndex(); err != nil {
		return err
	}
	nd.Reader.Journal, nd.Reader.Log, nd.Reader.Index, nd.Reader.Delays = nd.Journal, nd.Log, nd.Index, nd.Delays
	nd.Mender = reindex.NewMender(nd.Ctx, reindex.Options{
		Journal: nd.Journal, Index: nd.Index, Logger: nd.Logger, Visible: nd.visibleRange, Mended: nd.onRepaired, Fail: nd.Fail,
		Copied: func(m state.MessageName) (consumequeue.Entry, bool) { return nd.CopyOf(m.Topic, m.Queue, m.Offset) },
		Sync:   func() { nd.Hold(func(*journal.Tx) {}) },
	})
	nd.Messages = stored.NewReader(stored.Options{
		Journal: nd.Journal, Index: nd.Index, Mender: nd.Mender, Hold: nd.Hold, Logger: nd.Logger, Clock: nd.Clock,
		CacheBytes: ReadCacheBytes(),
	})
	if err := nd.Delays.FinishReplay(nd.Ctx, found.From); err != nil {
		return err
	}
	nd.Delays.LocateKeyed(nd.Ctx)
	nd.State.Delivered = nd.delivered
	nd.Index.Start()
	if nd.Reindexed { // the next start relies on the entries that the snapshot covers
		if err := nd.Index.Sync(); err != nil {
			nd.Logger.Warn("cannot flush the rebuilt index files: after a power cut, they may have to be rebuilt again", "error", err)
		}
	}
	for _, slot := range nd.State.Topics.Sorted() {
		nd.AddQueues(slot)
		for _, q := range nd.State.Topics.QueuesOf(slot) {
			nd.SetVisibleEnd(q, nd.State.Topics.Queue(q).Next)
		}
	}
	nd.Dispatched.Store(nd.Journal.Stable())
	if o.Standby { // Start does the same, and logs an error
		_ = nd.measureDisk()
	}
	if nd.Log.Traits().CopiesOnWrite {
		nd.Logger.Warn("this file system needs free space to overwrite data, even for acks: "+
			"space is reserved in case the disk fills up; ext4 and XFS do not need this",
			"held", nd.Log.Reserved(), "dir", o.Dir)
	}
	return nil
}

// Start begins a new epoch, after which records can be appended. first runs under the lock, before every write
// but that of the FORMAT record.
func (nd *Node) Start(first func()) error {
	if f := nd.follower; f != nil {
		f.stopFollowing()
		nd.Hold(f.finishFollowing)
	}
	isNew := nd.Epoch() == 0
	if err := nd.Journal.Start(); err != nil {
		_ = nd.measureDisk()
		if advice := nd.segmentAdvice(); advice != "" && mmaplog.IsShortage(err) {
			err = fmt.Errorf("%s: %w", advice, err)
		}
		return err
	}
	err := nd.beginFormat(isNew)
	if err == nil {
		nd.Hold(func(tx *journal.Tx) { err = nd.beginShard(tx) })
	}
	if errors.Is(err, journal.ErrFailed) { // the refusal does not name the cause
		<-nd.failed
		return nd.Err()
	}
	if err != nil {
		return err
	}
	found, cutFile := nd.Log.Recovery(), journal.CutFile(nd.Options.Dir)
	origin, err := os.ReadFile(cutFile)
	cut := !errors.Is(err, fs.ErrNotExist)
	nd.started, nd.Origin = true, string(origin)
	nd.Hold(func(tx *journal.Tx) {
		alone := nd.follower == nil // a cluster answers only what is committed
		nd.TailMayBeLost = cut || alone && (nd.TailMayBeLost || tx.Rebooted() && !found.CleanStop)
		first()
		tx.NoteClocks() // last: once it is stored, the next start no longer sees that the machine was rebooted
	})
	if cut {
		if err := nd.Journal.Await(nd.Ctx, nd.Log.Appended()); err != nil {
			return err
		}
		if err := os.Remove(cutFile); err != nil { // harmless: the next start also assumes a lost tail
			nd.Logger.Warn("cannot remove the mark of a repair", "error", err)
		}
	}
	nd.CheckDisk()
	nd.keepWholeFloor()
	if nd.follower == nil {
		nd.startScrubber()
	}
	nd.Hold(func(*journal.Tx) {
		args := []any{
			"epoch", nd.State.Epoch, "topics", nd.State.Topics.Count(), "sessions", nd.State.Sessions.Sessions(),
			"unsettled", nd.State.Leases.Unsettled(), "identity", nd.Identity(),
		}
		if nd.follower != nil { // its recovery may be days old
			nd.Later(func() { nd.Logger.Info("this node begins to lead", args...) })
			return
		}
		args = append(args, "from", found.From, "records", found.Records, "bytes", found.Bytes,
			"clean_stop", found.CleanStop, "took", found.Duration)
		nd.Later(func() { nd.Logger.Info("recovered", args...) })
	})
	return nd.Err()
}

// beginFormat gives the log the format in which this node writes. It must precede every other write. A new log needs the
// record too, because some rules of the state depend on it.
func (nd *Node) beginFormat(isNew bool) (err error) {
	format, before := uint32(codec.NewestFormat), nd.Journal.Format()
	if q := nd.Options.Quorum; q != nil {
		format = q.BaseFormat()
	}
	nd.Hold(func(tx *journal.Tx) { err = tx.RaiseFormat(max(format, before)) })
	if err == nil && !isNew && before < format {
		nd.Logger.Info("the log was upgraded to a new format version: older releases cannot open this directory",
			"version", format, "before", before)
	}
	return err
}

// beforeReplay opens the scheduler, which needs the log and the state from the snapshot.
func (nd *Node) beforeReplay(found *mmaplog.Found, from mmaplog.From) (err error) {
	o := &nd.Options
	nd.State = nd.Tx.State
	nd.State.Delivered = nd.deliveredBefore
	nd.Delays, err = scheduler.Open(scheduler.Options{
		Dir: filepath.Join(o.Dir, "delay"), MaxRuns: delayRuns(FileLimit()), FS: o.FS, Logger: nd.Logger, Clock: nd.Clock,
		Journal: nd.Journal, Hold: nd.Hold, Failed: nd.HasFailed.Load, OnRoom: nd.front.RoomFreed,
	}, found, from)
	if err == nil {
		nd.Delays.BeforeFire = o.BeforeFire
	}
	return err
}

// replayed adds a replayed record to the queue index or the delay index.
func (nd *Node) replayed(r *mmaplog.Record) error {
	switch r.Header.Type {
	case codec.TypeMessage, codec.TypeBlock:
		if _, there := nd.State.Topics.WithID(codec.ParseMessagePlace(r.Assigned).Topic); !there {
			return nil // the topic was deleted later
		}
		return state.EachMessage(&r.Header, r.Assigned, r.Payload, func(p codec.MessagePlace, entry consumequeue.Entry) error {
			nd.countMembers(&entry, 1)
			return nd.Index.Recover(p.Topic, p.Queue, p.Offset, entry)
		})
	case codec.TypeDelayed:
		return nd.Delays.Replay(nd.Ctx, r)
	}
	return nil
}

// syncIndexes stores the indexes, for a snapshot.
func (nd *Node) syncIndexes(ctx context.Context) error {
	if err := nd.Index.Sync(); err != nil {
		return err
	}
	if err := nd.Delays.Index.Sync(ctx); err != nil {
		return err
	}
	return nd.Err()
}

func (nd *Node) indexDir() string { return filepath.Join(nd.Options.Dir, "queues") }

// openIndex opens the queue index. finishIndex checks its contents.
func (nd *Node) openIndex() (err error) {
	nd.Index, err = consumequeue.Open(consumequeue.Options{
		Dir: nd.indexDir(), OnLoad: nd.front.IndexLoaded, Logger: nd.Logger, OnFail: nd.Fail,
		OpenFile: nd.Options.IndexFile, ReadAt: nd.readIndex, MayMap: nd.mayMapIndex, MaxOpenFiles: openIndexFiles(FileLimit()),
		Place:  func(x consumequeue.Entry) uint64 { return delay.PlaceOf(x, nd.Journal.SegmentBytes()) },
		OnHole: func(topic uint32, q uint16, _ uint64) { nd.Mender.Wrong(topic, q) },
	})
	return err
}

// mappedIndexMarginBytes is the distance from the refusal of sends below which the index is not mapped. It exceeds what
// all mapped index files together allocate ahead.
const mappedIndexMarginBytes = 16 << 20

// mayMapIndex is consumequeue.Options.MayMap. It needs no lock.
func (nd *Node) mayMapIndex() bool {
	last := nd.disk.checked.Load()
	if last == nil || nd.Log.Recovery().IO != mmaplog.IOMapped {
		return false
	}
	d := *last
	d.Free = nd.disk.free.Load()
	return min(d.Spare(journal.ForMessages), d.Free) > mappedIndexMarginBytes
}

// finishIndex makes the queue index match the log. If entries from before the replayed part are missing, it rebuilds
// the index from the whole log. Damaged records in that part do not keep the broker from starting.
func (nd *Node) finishIndex() error {
	err := nd.Index.FinishRecovery(nd.State.Topics.Ends())
	incomplete, ok := errors.AsType[*consumequeue.IncompleteError](err)
	if !ok {
		return err
	}
	began := time.Now()
	if nd.indexWasAbsent {
		nd.Logger.Info("building the index files from the log")
	} else {
		nd.Logger.Warn("index files are missing or damaged: they are being rebuilt from the log", "found", incomplete)
	}
	nd.Reindexed = true
	nd.Index.Abort()
	if err := nd.openIndex(); err != nil {
		return err
	}
	lost, err := reindex.Build(nd.Ctx, nd.Journal, nd.State, nd.Index, nd.Logger)
	if err == nil {
		err = nd.Index.FinishRecovery(nd.State.Topics.Ends())
	}
	if err == nil {
		nd.Logger.Info("index files were rebuilt", "damaged messages", lost, "took", time.Since(began))
	}
	return err
}

// deliveredBefore replaces delivered during replay.
func (nd *Node) deliveredBefore(h *codec.Header, run *codec.FireRun, entries []codec.FireEntry) error {
	for i := range entries {
		entry := delay.QueueEntry(run, i, &entries[i], h.Position, nd.Journal.SegmentBytes())
		if err := nd.Index.Recover(run.Topic, run.Queue, run.Offset+uint64(i), entry); err != nil {
			return err
		}
	}
	return nil
}

// openActions opens the action log, which is not part of the state and is never replayed.
func (nd *Node) openActions() {
	nd.Actions = actionlog.Open(actionlog.Options{
		Dir: filepath.Join(nd.Options.Dir, "actions"), Logger: nd.Logger, Room: func() bool {
			total := nd.disk.total.Load()
			return !nd.Log.DiskFull() && (total == 0 || nd.disk.free.Load() > min(actionRoom, total/8))
		},
	})
}

// NoteWhenStable adds an entry to the action log. A cluster logs a success only when everything appended so far is
// committed, and logs an unknown result if the node loses the lead first. It does not block, and needs no lock.
func (nd *Node) NoteWhenStable(x actionlog.Entry) {
	end := nd.Log.Appended()
	if nd.Options.Quorum == nil || x.Result != actionlog.Done || nd.Journal.Stable() >= end {
		nd.Actions.Note(x)
		return
	}
	nd.noting.Go(func() {
		if nd.Journal.Await(nd.Ctx, end) != nil {
			x.Result, x.Error = actionlog.Unknown, "the leader was replaced or stopped; the action may or may not have taken effect"
		}
		nd.Actions.Note(x)
	})
}

// actionRoom is the free disk space below which the action log stops growing, because acks may need the space. On a
// small disk the threshold is an eighth of its size.
const actionRoom = 32 << 20

// onFlush is called by the log after each flush.
func (nd *Node) onFlush(took time.Duration, bytes int64) {
	nd.Flushes.Add(took, bytes)
	nd.leader.Load().Flushed()
}

// Interrupt ends the node's context and all waits for disk space. It is the first step of closing.
func (nd *Node) Interrupt() {
	nd.cancel()
	nd.Log.StopWaiting()
}

// lastSnapshotTime is how long the snapshot of a graceful shutdown may take. Without it the next start replays more.
const lastSnapshotTime = 3 * time.Second

// Close takes a last snapshot, flushes the log and marks it as closed cleanly. The leader must have stopped.
func (nd *Node) Close() error {
	nd.stopReaders()
	nd.Actions.Close()
	position, _ := nd.Journal.Newest()
	wanted := nd.started
	if nd.follower != nil { // nothing more becomes stable
		wanted = nd.Journal.Stable() == nd.Log.Appended()
	}
	if wanted && nd.Log.Appended() > position && !nd.HasFailed.Load() && !nd.Log.DiskFull() {
		ctx, cancel := context.WithTimeout(context.Background(), lastSnapshotTime)
		if _, err := nd.Snapshot(ctx); err != nil {
			nd.Logger.Warn("cannot take a snapshot at shutdown", "error", err)
		}
		cancel()
	}
	nd.Delays.Index.Close() // the snapshot has stored it
	indexErr := nd.Index.Close()
	err := nd.Journal.Close()                            // last, because it unlocks the directory
	if indexErr != nil && mmaplog.IsShortage(indexErr) { // the log has everything that the index has
		nd.Logger.Warn("cannot store the index at shutdown: the next start repairs it from the log", "error", indexErr)
		indexErr = nil
	}
	return errors.Join(err, indexErr)
}

// Abort stops without writing anything more, as a kill would. The leader must have stopped.
func (nd *Node) Abort() {
	nd.stopReaders()
	if nd.follower != nil { // the process goes on
		nd.Actions.Close()
	} else {
		nd.Actions.Abort()
	}
	nd.release()
}

func (nd *Node) stopReaders() {
	nd.Interrupt()
	if nd.follower != nil {
		nd.follower.stopFollowing()
	}
	nd.watching.Wait()
	nd.ages.workers.Stop()
	nd.PeekWorkers.Stop()
	nd.FindWorkers.Stop()
	nd.ScanWorkers.Stop()
	nd.CensusWorkers.Stop()
	nd.stopCountingTasks()
	nd.ClusterWorkers.Stop()
	nd.Scrubber.Stop()
	nd.Mender.Stop()
	nd.noting.Wait()
}

// release closes whatever has been opened.
func (nd *Node) release() {
	nd.cancel()
	if nd.Index != nil {
		nd.Index.Abort()
	}
	if nd.Delays != nil {
		nd.Delays.Index.Close()
	}
	if nd.Journal != nil {
		nd.Journal.Abort() // last, because it unlocks the directory
	}
}
