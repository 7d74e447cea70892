package broker

import (
	"slices"
	"strings"
	"sync/atomic"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// counters count since the start of the broker.
type counters struct {
	sent, popped, redelivered, acked, lateAcks, staleAcks, duplicates atomic.Uint64
	renewals, releases, staleChanges, expired, unreadable             atomic.Uint64
	heartbeats, sessionsEnded, indexHoles                             atomic.Uint64
	popsRepeated, popsGivenBack, reclaimed                            atomic.Uint64
	dropped, snapshots, snapshotsFailed                               atomic.Uint64
	duplicateSends, sequencesForgotten                                atomic.Uint64
	logins, loginsFailed                                              atomic.Uint64
	overUserLimit                                                     [8]atomic.Uint64 // refusals, by the number of the limit
	died, deadRetried, deadDropped, cancelled                         atomic.Uint64
	expiredAlive                                                      atomic.Uint64 // their sessions lived
	ackedLate, failures, renewalsRefused, renewalsUsedUp              atomic.Uint64
	pulled, committed, commitsRefused                                 atomic.Uint64 // messages; entries
	snapshotUs, frozenUsMax                                           atomic.Int64
	stalled                                                           atomic.Uint64
	stalledNow                                                        atomic.Int64

	redeliveredAfter [lease.Causes]atomic.Uint64
	endedBy          [codec.EndLeft + 1]atomic.Uint64 // sessions
}

// readStats looks at the process, which takes system calls, before the section.
func readStats(l *Loop, o *op, b []byte) error {
	if err := readNothing(l, o, b); err != nil {
		return err
	}
	o.asked = l.e.processFigures()
	return nil
}

// processFigures are those of the process and of the network.
func (e *Engine) processFigures() []protocol.Stat {
	list := processStats()
	if e.o.FrontStats != nil {
		list = append(list, e.o.FrontStats()...)
	}
	return list
}

// statsCall answers STATS.
func (e *section) statsCall(o *op) {
	process, _ := o.asked.([]protocol.Stat) // taken before the section
	a := protocol.StatsAnswer{Stats: append(e.figures(), process...)}
	sortStats(a.Stats)
	o.body = a.Append(o.body[:0])
}

func sortStats(list []protocol.Stat) {
	slices.SortFunc(list, func(a, b protocol.Stat) int { return strings.Compare(a.Name, b.Name) })
}

// Stats are the figures that STATS answers with, sorted by name.
func (e *Engine) Stats() []protocol.Stat {
	list := e.processFigures()
	func() {
		sec := e.enter()
		defer sec.leave()
		list = append(list, sec.figures()...)
	}()
	sortStats(list)
	return list
}

// figures are those that need the state. Each costs the same however much there is. A new one gets a metric, too: see
// httpserver/figures.go.
func (e *section) figures() []protocol.Stat {
	list := make([]protocol.Stat, 0, 300)
	add := func(name string, v uint64) { list = append(list, protocol.Stat{Name: name, Value: v}) }
	s := &e.stats
	add("messages_sent", s.sent.Load())
	add("messages_popped", s.popped.Load())
	add("messages_redelivered", s.redelivered.Load())
	add("messages_pulled", s.pulled.Load())
	add("messages_committed", s.committed.Load())
	add("commits_refused", s.commitsRefused.Load())
	for cause := range lease.Causes {
		add("messages_redelivered_"+cause.String(), s.redeliveredAfter[cause].Load())
	}
	add("sends_repeated", s.duplicateSends.Load())
	add("producers", uint64(e.State.Stored.Producers()))
	add("producers_busy", uint64(e.State.Stored.Busy()))
	add("producer_sequences_forgotten", s.sequencesForgotten.Load())
	add("producer_sequences", uint64(e.State.Stored.Sequences()))
	add("unique_keys", uint64(e.State.Stored.Keys()))
	add("index_entries_mended", e.mender.Stored())
	add("messages_acked", s.acked.Load())
	add("acks_late", s.lateAcks.Load())
	add("acks_near_lease_end", s.ackedLate.Load())
	add("attempts_failed", s.failures.Load())
	add("acks_refused", s.staleAcks.Load())
	add("duplicates_reported", s.duplicates.Load())
	add("lease_renewals", s.renewals.Load())
	add("lease_renewals_refused", s.renewalsRefused.Load())
	add("lease_renewals_used_up", s.renewalsUsedUp.Load())
	add("lease_releases", s.releases.Load())
	add("lease_changes_refused", s.staleChanges.Load())
	add("leases_expired", s.expired.Load())
	add("leases_expired_session_alive", s.expiredAlive.Load())
	add("messages_for_keys", uint64(e.State.Leases.Parked()))
	add("dead_letters", uint64(e.State.Leases.Dead()))
	add("dead_letters_made", s.died.Load())
	add("dead_letters_retried", s.deadRetried.Load())
	add("dead_letters_dropped", s.deadDropped.Load())
	add("messages_cancelled", s.cancelled.Load())
	add("messages_noted", uint64(e.State.Leases.Notes()))
	add("messages_unreadable", s.unreadable.Load())
	add("index_holes", s.indexHoles.Load())
	add("heartbeats", s.heartbeats.Load())
	add("heartbeats_near_timeout", e.State.Sessions.Beats().NearTimeout)
	add("heartbeats_too_early", e.State.Sessions.EarlyBeats())
	add("pops_repeated", s.popsRepeated.Load())
	add("leases_given_back_unseen", s.popsGivenBack.Load())
	add("leases_reclaimed", s.reclaimed.Load())
	add("sessions_ended", s.sessionsEnded.Load())
	add("sessions_ended_expired", s.endedBy[codec.EndExpired].Load())
	add("sessions_ended_fenced", s.endedBy[codec.EndFenced].Load())
	add("sessions_ended_left", s.endedBy[codec.EndLeft].Load())
	add("sessions_stalled", uint64(s.stalledNow.Load()))
	add("sessions_found_stalled", s.stalled.Load())
	leased := e.State.Leases.Leased()
	add("leases", uint64(leased))
	add("messages_unsettled", uint64(e.State.Leases.Unsettled()))
	add("messages_waiting", uint64(e.State.Leases.Unsettled()-leased))
	add("settled_kept", uint64(e.State.Leases.Settled()))
	add("settled_kept_bytes", uint64(e.State.Leases.Settled()*lease.SettledBytes))
	add("limit_settled_kept_bytes", lease.MaxSettledBytes)
	add("sessions", uint64(e.State.Sessions.Sessions()))
	add("topics", uint64(e.State.Topics.Count()))
	add("groups", uint64(e.State.Sessions.GroupCount()))
	add("users", uint64(e.State.Users.Rules().Len()))
	add("logins", s.logins.Load())
	add("logins_failed", s.loginsFailed.Load())
	e.userLimitStats(add)
	add("pops_parked", uint64(e.waiters.count))
	add("drain_left_ms", uint64(e.Withholds().Milliseconds()))
	add("epoch", uint64(e.State.Epoch))
	add("lease_clock_ms", uint64(e.lease.Now()))
	add("log_appended", e.log.Appended())
	add("log_written", e.log.Written())
	add("log_synced", e.log.Synced())
	add("log_committed", e.journal.Stable())
	add("records_misfit", e.State.TotalViolations())
	l := e.log.Stats()
	add("log_flushes", uint64(l.Flushes))
	add("log_flushed_bytes", uint64(l.FlushedBytes))
	add("log_flush_us_total", uint64(l.FlushTime.Microseconds()))
	add("log_flush_us_max", uint64(l.FlushMax.Microseconds()))
	add("log_segments", uint64(l.Segments))
	add("log_unsynced", uint64(max(l.Unsynced, 0)))
	add("log_unsynced_age_ms", uint64(l.UnsyncedAge.Milliseconds()))
	add("log_disk_full", oneIf(l.DiskFull))
	add("log_first", e.log.First())
	removed, copied := e.retention.Counts()
	add("log_segments_removed", removed)
	add("messages", e.State.Topics.Messages())
	add("messages_copied_forward", copied)
	add("messages_kept_unread", e.retention.KeptUnread())
	add("messages_dropped", s.dropped.Load())
	add("disk_free", uint64(max(e.disk.free.Load(), 0)))
	add("disk_left", uint64(max(e.reserveLeft(sendReserve), 0)))
	add("disk_total", uint64(max(e.disk.total.Load(), 0)))
	add("disk_reserve_short", oneIf(e.reserveShort.Load()))
	add("disk_reserve_bytes", uint64(e.log.Reserved()))
	position, bytes := e.journal.Newest()
	add("snapshot_position", position)
	add("snapshot_next", e.nextSnapshot())
	add("snapshot_bytes", uint64(bytes))
	add("snapshots_taken", s.snapshots.Load())
	add("snapshots_failed", s.snapshotsFailed.Load())
	add("snapshot_us", uint64(s.snapshotUs.Load()))
	add("snapshot_frozen_us_max", uint64(s.frozenUsMax.Load()))
	e.delays.Stats(e.Tx, add)
	add("actions_logged", e.actions.Written())
	add("actions_lost", e.actions.Lost())
	e.limitStats(add)
	e.callStats(add)
	return list
}

func oneIf(b bool) uint64 {
	if b {
		return 1
	}
	return 0
}
