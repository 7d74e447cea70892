package node

import "github.com/leasemq/leasemq/internal/storage/journal"

// AddStorageStats adds the metrics of the log, the disk, the snapshots, the indexes and the limits.
func (rd *Reader) AddStorageStats(add func(name string, value uint64)) {
	nd := rd.node
	add("index_entries_mended", nd.Mender.Stored())
	add("scrub_passes", nd.Scrubber.Passes.Load())
	add("scrub_damage", nd.Scrubber.Damage.Load())
	add("log_appended", nd.Log.Appended())
	add("log_written", nd.Log.Written())
	add("log_records_restored", nd.Log.Restored())
	add("log_synced", nd.Log.Synced())
	add("log_committed", nd.Journal.Stable())
	add("records_misfit", nd.State.TotalViolations())
	l := nd.Log.Stats()
	add("log_flushes", uint64(l.Flushes))
	add("log_flushed_bytes", uint64(l.FlushedBytes))
	add("log_flush_us_total", uint64(l.FlushTime.Microseconds()))
	add("log_flush_us_max", uint64(l.FlushMax.Microseconds()))
	add("log_segments", uint64(l.Segments))
	add("log_unsynced", uint64(max(l.Unsynced, 0)))
	add("log_unsynced_age_ms", uint64(l.UnsyncedAge.Milliseconds()))
	add("log_disk_full", oneIf(l.DiskFull))
	add("log_first", nd.Log.First())
	add("messages", nd.State.Topics.Messages())
	add("messages_dropped", nd.Stats.Dropped.Load())
	add("disk_free", uint64(max(nd.disk.free.Load(), 0)))
	add("disk_left", uint64(nd.spareFor(journal.ForMessages)))
	add("disk_total", uint64(max(nd.disk.total.Load(), 0)))
	add("disk_reserve_short", oneIf(nd.disk.short.Load()))
	add("disk_reserve_bytes", uint64(nd.Log.Reserved()))
	position, bytes := nd.Journal.Newest()
	add("snapshot_position", position)
	add("snapshot_next", nd.nextSnapshot())
	add("snapshot_bytes", uint64(bytes))
	add("snapshots_taken", nd.Stats.Snapshots.Load())
	add("snapshots_failed", nd.Stats.SnapshotsFailed.Load())
	add("snapshot_us", uint64(nd.Stats.SnapshotUs.Load()))
	add("snapshot_frozen_us_max", uint64(nd.Stats.FrozenUsMax.Load()))
	nd.Delays.Stats(nd.Tx, add)
	add("backup_completed_at_ms", nd.State.Backup.AtMs)
	add("actions_logged", nd.Actions.Written())
	add("actions_lost", nd.Actions.Lost())
	add("state_memory_bytes", uint64(nd.stateBytes()))
	add("state_memory_budget_bytes", uint64(nd.stateBudgetBytes))
	add("pops_held_for_memory", nd.Stats.PopsHeldForMemory.Load())
	add("pops_held_for_disk", nd.Stats.PopsHeldForDisk.Load())
	nd.limitStats(add)
}

func oneIf(b bool) uint64 {
	if b {
		return 1
	}
	return 0
}
