package httpserver

import (
	"maps"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasemq/leasemq/broker"
)

// measureMetric maps a field of broker.GroupMeasures to a counter.
type measureMetric struct {
	name, help string
	value      func(*broker.GroupMeasures) uint64
}

var measureMetrics = []measureMetric{
	{"leasemq_group_attempts_failed_total", "Attempts that a consumer reported as failed.",
		func(f *broker.GroupMeasures) uint64 { return f.Failures }},
	{"leasemq_group_dead_letters_made_total", "Messages that became dead letters.",
		func(f *broker.GroupMeasures) uint64 { return f.Died }},
	{"leasemq_group_leases_expired_session_alive_total", "Leases that expired while the consumer's session was alive.",
		func(f *broker.GroupMeasures) uint64 { return f.ExpiredAlive }},
	{"leasemq_group_acks_near_lease_end_total", "Messages acked in the last 20% of a lease that was never renewed.",
		func(f *broker.GroupMeasures) uint64 { return f.AckedLate }},
	{"leasemq_group_lease_renewals_total", "Successful lease renewals.",
		func(f *broker.GroupMeasures) uint64 { return f.Renewals }},
	{"leasemq_group_lease_renewals_refused_total",
		"Renewals refused because the lease was lost or the group's rules allow no more.",
		func(f *broker.GroupMeasures) uint64 { return f.RenewalsRefused }},
	{"leasemq_group_lease_renewals_used_up_total", "Renewals refused because the group's rules allow no more.",
		func(f *broker.GroupMeasures) uint64 { return f.RenewalsUsedUp }},
	{"leasemq_group_heartbeats_near_timeout_total", "Heartbeats that arrived in the last 20% of the session timeout.",
		func(f *broker.GroupMeasures) uint64 { return f.HeartbeatsNearEnd }},
	{"leasemq_group_sessions_found_stalled_total", "Times that a session was marked as stalled.",
		func(f *broker.GroupMeasures) uint64 { return f.FoundStalled }},
}

var (
	groupWork = desc("leasemq_group_lease_work_seconds",
		"Time from the delivery of a message to its ack.", "group")
	groupLate = desc("leasemq_group_heartbeat_lateness_seconds",
		"Delay of heartbeats beyond their interval, caused by pauses of workers or the network.", "group")
	groupRedelivered = desc("leasemq_group_messages_redelivered_total",
		"Messages delivered again, by the reason why the previous lease ended.", "group", "cause")
	groupStalled = desc("leasemq_group_sessions_stalled",
		"Sessions that have leases but neither finish a job nor report progress.", "group")
	groupOldest = desc("leasemq_group_lease_oldest_seconds",
		"Age of the group's oldest lease, or 0 if there is none.", "group")
)

// measuresCollector exports the measurements of groups. An idle group, which has had no consumers since the broker
// started, has only its counters. They must exist at 0, because Prometheus sees no increase in a series' first value.
type measuresCollector struct {
	groups []broker.GroupMeasures
	oldest map[string]time.Duration
}

func (c measuresCollector) Describe(chan<- *prometheus.Desc) {}

func (c measuresCollector) Collect(ch chan<- prometheus.Metric) {
	for _, m := range measureMetrics {
		d := desc(m.name, m.help, "group")
		for i := range c.groups {
			ch <- counter(d, m.value(&c.groups[i]), c.groups[i].Group)
		}
	}
	for i := range c.groups {
		f := &c.groups[i]
		for _, cause := range slices.Sorted(maps.Keys(f.Redelivered)) {
			ch <- counter(groupRedelivered, f.Redelivered[cause], f.Group, cause)
		}
		if f.Idle {
			continue
		}
		ch <- histogram(groupWork, &f.Work, msPerSecond, f.Group)
		ch <- histogram(groupLate, &f.HeartbeatsLate, msPerSecond, f.Group)
		ch <- gauge(groupStalled, float64(f.Stalled), f.Group)
		ch <- gauge(groupOldest, c.oldest[f.Group].Seconds(), f.Group)
	}
}
