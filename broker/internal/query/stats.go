package query

import (
	"slices"
	"strings"

	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/broker/internal/stats"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/outcomes"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// readStats reads the metrics of the process, which takes system calls, before the lock is taken.
func (qs *Queries) readStats(o *request.Request, b []byte) error {
	o.Args = qs.processStats()
	return request.HandleEmpty(nil).Read(o, b)
}

// processStats returns the metrics of the process and the network. It runs without the lock.
func (qs *Queries) processStats() []protocol.Stat {
	list := stats.Process()
	if qs.networkStats != nil {
		list = append(list, qs.networkStats()...)
	}
	return list
}

// handleStats answers STATS.
func (qs *Queries) handleStats(o *request.Request) {
	process, _ := o.Args.([]protocol.Stat) // set by readStats
	a := protocol.StatsAnswer{Stats: append(qs.stateStats(), process...)}
	sortStats(a.Stats)
	o.Reply(&a)
}

func sortStats(list []protocol.Stat) {
	slices.SortFunc(list, func(a, b protocol.Stat) int { return strings.Compare(a.Name, b.Name) })
}

// AllStats returns the metrics that STATS answers with, sorted by name. It takes the lock.
func (qs *Queries) AllStats() []protocol.Stat {
	list := qs.processStats()
	func() {
		qs.Lock()
		defer qs.Unlock()
		list = append(list, qs.stateStats()...)
	}()
	sortStats(list)
	return list
}

// stateStats returns the metrics that need the lock. Each must take constant time, and each also needs a row in
// internal/web/httpserver/statmetrics.go.
func (qs *Queries) stateStats() []protocol.Stat {
	list := make([]protocol.Stat, 0, 300)
	add := func(name string, v uint64) { list = append(list, protocol.Stat{Name: name, Value: v}) }
	s := &qs.Stats
	add("messages_sent", s.Sent.Load())
	add("messages_popped", s.Popped.Load())
	add("messages_redelivered", s.Redelivered.Load())
	add("messages_pulled", s.Pulled.Load())
	add("messages_stored_in_blocks", s.StoredInBlocks.Load())
	add("messages_delivered_in_blocks", s.DeliveredInBlocks.Load())
	add("blocks_expanded", qs.Messages.ExpandedBlocks())
	add("messages_committed", s.Committed.Load())
	add("commits_refused", s.CommitsRefused.Load())
	for cause := range lease.Causes {
		add("messages_redelivered_"+cause.String(), s.RedeliveredAfter[cause].Load())
	}
	add("sends_repeated", s.DuplicateSends.Load())
	add("producers", uint64(qs.State.Stored.Producers()))
	add("producers_busy", uint64(qs.State.Stored.Busy()))
	add("producer_sequences_forgotten", s.SequencesForgotten.Load())
	add("producer_sequences", uint64(qs.State.Stored.Sequences()))
	add("unique_keys", uint64(qs.State.Stored.Keys()))
	add("messages_acked", s.Acked.Load())
	add("acks_late", s.LateAcks.Load())
	add("acks_near_lease_end", s.AckedLate.Load())
	add("attempts_failed", s.Failures.Load())
	add("acks_refused", s.StaleAcks.Load())
	add("duplicates_reported", s.Duplicates.Load())
	add("lease_renewals", s.Renewals.Load())
	add("lease_renewals_refused", s.RenewalsRefused.Load())
	add("lease_renewals_used_up", s.RenewalsUsedUp.Load())
	add("lease_releases", s.Releases.Load())
	add("lease_changes_refused", s.StaleChanges.Load())
	add("leases_expired", s.Expired.Load())
	add("leases_expired_session_alive", s.ExpiredAlive.Load())
	add("messages_for_keys", uint64(qs.State.Leases.Keys.Parked()))
	add("dead_letters", uint64(qs.State.Leases.Dead()))
	add("dead_letters_made", s.Died.Load())
	add("dead_letters_retried", s.DeadRetried.Load())
	add("dead_letters_dropped", s.DeadDropped.Load())
	add("messages_cancelled", s.Cancelled.Load())
	add("messages_noted", uint64(qs.State.Leases.Notes()))
	add("messages_unreadable", s.Unreadable.Load())
	add("reads_postponed", qs.Messages.Postponed())
	add("read_oldest_ms", uint64(qs.OldestRead().Milliseconds()))
	add("index_holes", s.IndexHoles.Load())
	add("heartbeats", s.Heartbeats.Load())
	add("heartbeats_near_timeout", qs.State.Sessions.Beats().NearTimeout)
	add("heartbeats_too_early", qs.State.Sessions.EarlyBeats())
	add("pops_repeated", s.PopsRepeated.Load())
	add("leases_given_back_unseen", s.PopsGivenBack.Load())
	add("leases_reclaimed", s.Reclaimed.Load())
	add("sessions_ended", s.SessionsEnded.Load())
	add("sessions_ended_expired", s.EndedBy[codec.EndExpired].Load())
	add("sessions_ended_fenced", s.EndedBy[codec.EndFenced].Load())
	add("sessions_ended_left", s.EndedBy[codec.EndLeft].Load())
	add("sessions_died", s.SessionsDied.Load())
	add("sessions_stalled", uint64(s.StalledNow.Load()))
	add("sessions_found_stalled", s.Stalled.Load())
	leased := qs.State.Leases.Leased()
	add("leases", uint64(leased))
	add("messages_unsettled", uint64(qs.State.Leases.Unsettled()))
	add("messages_waiting", uint64(qs.State.Leases.Unsettled()-leased))
	add("settled_kept", uint64(qs.State.Leases.Endings.Len()))
	add("settled_kept_bytes", uint64(qs.State.Leases.Endings.Len()*outcomes.TombstoneBytes))
	add("limit_settled_kept_bytes", outcomes.MaxTombstoneBytes)
	add("messages_suspended", uint64(qs.State.Leases.Suspended()))
	add("suspensions", s.Suspensions.Load())
	add("steps", uint64(qs.State.Steps.Len()))
	add("steps_added", s.StepsAdded.Load())
	add("signals", s.Signals.Load())
	add("signals_unread", s.SignalsUnread.Load())
	add("steps_finished", uint64(qs.State.Steps.NumFinishedSteps()))
	add("results_kept", uint64(qs.State.Leases.Results.Len()))
	add("results_stored", s.ResultsStored.Load())
	add("results_discarded", s.ResultsDiscarded.Load())
	add("output_refused", s.OutputRefused.Load())
	add("sessions", uint64(qs.State.Sessions.Sessions()))
	add("topics", uint64(qs.State.Topics.Count()))
	add("schedules", uint64(qs.State.Schedules.Len()))
	add("groups", uint64(qs.State.Sessions.GroupCount()))
	add("users", uint64(qs.State.Users.Rules().Len()))
	add("logins", s.Logins.Load())
	add("logins_failed", s.LoginsFailed.Load())
	add("epoch", uint64(qs.State.Epoch))
	add("lease_clock_ms", uint64(qs.Lease.Now()))
	add("lease_clock_stopped_ms", s.LeaseClockStoppedMs.Load())
	qs.AddStorageStats(add)
	qs.leader.AddStats(add)
	qs.frontStats(add)
	return list
}
