package httpserver

import "strings"

// figure makes a metric of a figure of `leasemq stats`. A metric whose name ends with _total is a counter, each other
// one a gauge.
type figure struct {
	stat, metric string
	help         string
	per          float64 // how many of the figure's units are one of the metric's; 0: 1
	label, value string  // several figures may be one metric
}

func (f *figure) counter() bool { return strings.HasSuffix(f.metric, "_total") }

const (
	msPerSecond = 1e3
	usPerSecond = 1e6
)

// figures are the metrics that are figures of `leasemq stats`, too. Those that count begin at 0 with the broker.
var figures = []figure{
	{stat: "messages_sent", metric: "leasemq_messages_sent_total", help: "Messages stored."},
	{stat: "messages_popped", metric: "leasemq_messages_popped_total", help: "Leases given to consumers."},
	{stat: "messages_acked", metric: "leasemq_messages_acked_total", help: "Messages settled by an ack."},
	{stat: "messages_pulled", metric: "leasemq_messages_pulled_total", help: "Messages read by the owners of their queues, in assigned groups."},
	{stat: "messages_committed", metric: "leasemq_messages_committed_total", help: "Messages that assigned groups have done, by their committed offsets."},
	{stat: "commits_refused", metric: "leasemq_commits_refused_total", help: "Offsets that were refused since the queue had passed to another consumer, or was reset."},
	{stat: "acks_near_lease_end", metric: "leasemq_acks_near_lease_end_total", help: "Messages acked when more than 0.8 of a lease was over that was never extended."},
	{stat: "attempts_failed", metric: "leasemq_attempts_failed_total", help: "Attempts whose holders said that they have failed."},
	{stat: "messages_cancelled", metric: "leasemq_messages_cancelled_total", help: "Messages cancelled for a group."},
	{stat: "messages_dropped", metric: "leasemq_messages_dropped_total", help: "Messages removed by a hard limit on the log, or by the limits of their topic, before a group had settled them."},
	{stat: "messages_unreadable", metric: "leasemq_messages_unreadable_total", help: "Damaged messages that pops have passed over."},
	redelivered("expired"), redelivered("session_lost"), redelivered("failed"), redelivered("postponed"),
	redelivered("released"), redelivered("unseen"), redelivered("other"),
	{stat: "sends_repeated", metric: "leasemq_sends_repeated_total", help: "Messages that came again and were not stored twice."},
	{stat: "duplicates_reported", metric: "leasemq_duplicates_reported_total", help: "Acks that said that the work had been done before."},
	{stat: "messages", metric: "leasemq_messages_stored", help: "Messages in the log."},
	{stat: "leases", metric: "leasemq_messages_leased", help: "Messages that consumers hold, of all groups."},
	{stat: "delay_pending", metric: "leasemq_messages_delayed", help: "Messages that become visible later."},

	{stat: "dead_letters", metric: "leasemq_dead_letters", help: "Dead letters that wait for somebody, of all groups."},
	{stat: "dead_letters_made", metric: "leasemq_dead_letters_made_total", help: "Messages that became dead letters."},
	{stat: "dead_letters_retried", metric: "leasemq_dead_letters_retried_total", help: "Dead letters that were given out again."},
	{stat: "dead_letters_dropped", metric: "leasemq_dead_letters_dropped_total", help: "Dead letters that were dropped."},

	{stat: "lease_renewals", metric: "leasemq_lease_renewals_total", help: "Leases that were extended."},
	{stat: "lease_renewals_refused", metric: "leasemq_lease_renewals_refused_total", help: "Leases that were to be extended, and were not: the holder has lost the message, or the rules of the group allow no more."},
	{stat: "lease_renewals_used_up", metric: "leasemq_lease_renewals_used_up_total", help: "Those of them that the rules of the group did not allow."},
	{stat: "lease_releases", metric: "leasemq_lease_releases_total", help: "Leases that their holders gave back."},
	{stat: "lease_changes_refused", metric: "leasemq_lease_changes_refused_total", help: "Renewals and releases that were refused, by message."},
	{stat: "leases_expired", metric: "leasemq_leases_expired_total", help: "Leases that ended by time."},
	{stat: "leases_expired_session_alive", metric: "leasemq_leases_expired_session_alive_total", help: "Leases that ended by time while the session of their holder lived."},
	{stat: "leases_reclaimed", metric: "leasemq_leases_reclaimed_total", help: "Leases given again to consumers that came back."},
	{stat: "leases_given_back_unseen", metric: "leasemq_leases_given_back_unseen_total", help: "Leases taken back since their answer was lost."},
	{stat: "acks_late", metric: "leasemq_acks_late_total", help: "Acks that settled a message after the end of its lease."},
	{stat: "acks_refused", metric: "leasemq_acks_refused_total", help: "Acks that were refused, by message: the lease had passed to somebody else."},

	{stat: "sessions", metric: "leasemq_sessions", help: "Live sessions of consumers."},
	{stat: "sessions_stalled", metric: "leasemq_sessions_stalled", help: "Sessions that hold messages, finish none and tell of no progress."},
	{stat: "sessions_found_stalled", metric: "leasemq_sessions_found_stalled_total", help: "How often a session was found to be stalled."},
	ended("expired"), ended("fenced"), ended("left"),
	{stat: "heartbeats_near_timeout", metric: "leasemq_heartbeats_near_timeout_total", help: "Heartbeats that came when more than 0.8 of the timeout of their session was over."},
	{stat: "heartbeats_too_early", metric: "leasemq_heartbeats_too_early_total", help: "Heartbeats that came before a fifth of their interval was over."},
	{stat: "heartbeats", metric: "leasemq_heartbeats_total", help: "Heartbeats of sessions."},
	{stat: "pops_parked", metric: "leasemq_pops_waiting", help: "Pops that wait for a message."},
	{stat: "pops_repeated", metric: "leasemq_pops_repeated_total", help: "Pops that asked again for an answer that was lost."},

	{stat: "delay_delivered", metric: "leasemq_delayed_delivered_total", help: "Delayed messages that became visible."},
	{stat: "delay_recalled", metric: "leasemq_delayed_recalled_total", help: "Delayed messages that were taken back."},
	{stat: "delay_dropped", metric: "leasemq_delayed_dropped_total", help: "Delayed messages that went with their topic."},
	{stat: "delay_store_full", metric: "leasemq_delayed_held_up_total", help: "Deliveries of delayed messages that had to wait for disk space."},
	{stat: "delay_overdue_ms", metric: "leasemq_delayed_overdue_seconds", per: msPerSecond, help: "By how much the oldest delayed message is late that is due and not visible."},
	{stat: "delay_loops_live", metric: "leasemq_delay_loops", help: "Loops that deliver delayed messages; 1 while all is well."},

	{stat: "topics", metric: "leasemq_topics", help: "Topics."},
	{stat: "groups", metric: "leasemq_groups", help: "Consumer groups."},
	{stat: "users", metric: "leasemq_users", help: "Users; 0: nobody has to log in."},
	{stat: "logins", metric: "leasemq_logins_total", help: "Connections that were logged in."},
	{stat: "logins_failed", metric: "leasemq_logins_failed_total", help: "Log-ins that failed."},
	userLimit("requests"), userLimit("bytes"), userLimit("under-way"), userLimit("connections"), userLimit("topics"),
	{stat: "producers", metric: "leasemq_producers", help: "Producers whose repeated messages are recognised."},
	{stat: "producer_sequences_forgotten", metric: "leasemq_producer_sequences_forgotten_total", help: "Messages of producers that are not recognised any more if they come again."},
	{stat: "unique_keys", metric: "leasemq_unique_keys", help: "Unique keys that topics remember."},

	{stat: "actions_logged", metric: "leasemq_actions_logged_total", help: "Entries of the log of actions that were written."},
	{stat: "actions_lost", metric: "leasemq_actions_lost_total", help: "Actions that are missing in their log, since the disk did not take them."},

	{stat: "connections", metric: "leasemq_connections", help: "Open connections."},
	{stat: "connections_accepted", metric: "leasemq_connections_accepted_total", help: "Connections that were accepted."},
	{stat: "connections_refused", metric: "leasemq_connections_refused_total", help: "Connections that were refused: too many, or the broker was stopping."},
	{stat: "connections_cut_unread", metric: "leasemq_connections_cut_unread_total", help: "Connections closed since their clients did not read."},
	{stat: "accepts_failed", metric: "leasemq_accepts_failed_total", help: "Connections for which the system lacked something."},
	{stat: "unread_bytes", metric: "leasemq_unread_bytes", help: "Memory for answers that clients have not read and requests that have come in part."},

	{stat: "connections_tls", metric: "leasemq_connections_tls", help: "Open connections of the port with TLS."},
	{stat: "tls_handshakes", metric: "leasemq_tls_handshakes_total", help: "TLS handshakes that succeeded."},
	handshakeFailed("timeout"), handshakeFailed("not_tls"), handshakeFailed("version"), handshakeFailed("client_certificate"),
	handshakeFailed("refused_by_client"), handshakeFailed("closed"), handshakeFailed("other"),
	{stat: "tls_certificate_expires", metric: "leasemq_tls_certificate_expiration_timestamp_seconds", help: "When the broker's certificate expires, in Unix time."},

	{stat: "disk_free", metric: "leasemq_disk_free_bytes", help: "Free space on the disk of the data directory."},
	{stat: "disk_left", metric: "leasemq_disk_left_bytes", help: "Space on the disk that is left before messages are refused."},
	{stat: "disk_total", metric: "leasemq_disk_size_bytes", help: "Size of the disk of the data directory."},
	{stat: "disk_reserve_bytes", metric: "leasemq_disk_reserve_bytes", help: "Space that the broker holds for acks and snapshots on a full disk."},

	{stat: "log_appended", metric: "leasemq_log_appended_bytes_total", help: "Bytes appended to the log since it was made."},
	{stat: "log_segments", metric: "leasemq_log_segments", help: "Files of the log."},
	{stat: "log_segments_removed", metric: "leasemq_log_segments_removed_total", help: "Files of the log that were deleted."},
	{stat: "log_unsynced", metric: "leasemq_log_unsynced_bytes", help: "Bytes of the log that are written and not flushed to the disk."},
	{stat: "log_unsynced_age_ms", metric: "leasemq_log_unsynced_seconds", per: msPerSecond, help: "For how long the oldest of them has been written."},
	{stat: "log_disk_full", metric: "leasemq_log_disk_full", help: "1 while no further file of the log can be made."},
	{stat: "records_misfit", metric: "leasemq_records_misfit_total", help: "Records that did not fit the state; must be 0."},
	{stat: "index_entries_mended", metric: "leasemq_index_entries_mended_total", help: "Entries of the queue index that were made anew from the log."},

	{stat: "snapshots_taken", metric: "leasemq_snapshots_taken_total", help: "Snapshots of the state."},
	{stat: "snapshots_failed", metric: "leasemq_snapshots_failed_total", help: "Snapshots that failed."},
	{stat: "snapshot_bytes", metric: "leasemq_snapshot_bytes", help: "Size of the newest snapshot."},
	{stat: "snapshot_us", metric: "leasemq_snapshot_duration_seconds", per: usPerSecond, help: "How long the newest snapshot took."},
}

func redelivered(cause string) figure {
	return figure{stat: "messages_redelivered_" + cause, metric: "leasemq_messages_redelivered_total", label: "cause", value: cause,
		help: "Messages given out again that somebody may have begun with, by how the lease before ended."}
}

func userLimit(name string) figure {
	return figure{
		stat: "user_limit_refusals_" + strings.ReplaceAll(name, "-", "_"), metric: "leasemq_user_limit_refusals_total", label: "limit", value: name,
		help: "Requests that were refused since their user was above a limit.",
	}
}

func handshakeFailed(reason string) figure {
	return figure{stat: "tls_handshakes_failed_" + reason, metric: "leasemq_tls_handshakes_failed_total", label: "reason", value: reason,
		help: "TLS handshakes that failed, by reason."}
}

func ended(cause string) figure {
	return figure{stat: "sessions_ended_" + cause, metric: "leasemq_sessions_ended_total", label: "cause", value: cause,
		help: "Sessions that ended: expired (silent for too long), fenced (the consumer registered again) or left."}
}

// distribution makes a histogram of one of broker.Distributions.
type distribution struct {
	name, metric string
	help         string
	per          float64 // as in figure
}

var distributions = []distribution{
	{"lease_work_ms", "leasemq_lease_work_seconds", "Time from the delivery of a message to its ack.", msPerSecond},
	{"lease_renewals_before_ack", "leasemq_lease_renewals_before_ack", "How often a lease was extended before the ack of its message.", 1},
	{"lease_expiry_late_ms", "leasemq_lease_expiry_lateness_seconds", "By how much leases ended later than their time was over.", msPerSecond},
	{"heartbeat_late_ms", "leasemq_heartbeat_lateness_seconds", "By how much heartbeats of sessions came later than their interval: pauses of workers, or of the network.", msPerSecond},
	{"delay_late_ms", "leasemq_delayed_lateness_seconds", "By how much delayed messages became visible too late.", msPerSecond},
	{"log_flush_us", "leasemq_log_flush_duration_seconds", "How long flushes of the log to the disk took.", usPerSecond},
	{"log_flush_bytes", "leasemq_log_flush_size_bytes", "How much log shared a flush.", 1},
}
