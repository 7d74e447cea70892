package bench

import (
	"cmp"
	"slices"
	"strconv"
	"strings"
)

// Scripts and goals rely on the names of lanes and counters. Reports for people explain them with the texts below.

// laneMeanings says what the latency of each lane measures.
var laneMeanings = map[string]string{
	"send":            "from a send until the broker's answer",
	"heartbeat":       "the round trip of a heartbeat on an otherwise idle connection",
	"pop_ack":         "from the start of a pop until its messages are acked",
	"pop":             "from a pop until its answer",
	"ack":             "from an ack until its answer",
	"send_to_handler": "from a send until a handler starts",
	"receive_to_ack":  "from the start of a handler until its ack is confirmed",
	"handler_to_ack":  "from the start of a handler until its ack is confirmed",
	"plain":           "sends without a delay",
	"delayed":         "sends with a delay",
	"delivery":        "from a message's due time until a consumer has it",
	"hand_over":       "until another worker has the job, minus the session timeout or close grace",
	killLane:          "from the kill of a worker until another worker starts its job",
	"lease_end":       "how late an unrelated group gets the jobs of its expired leases",
	"quiet":           "the heartbeats of one connection, without other load",
	"busy":            "the heartbeats of one connection, beside sends and waiting pops",
	"send_to_pop":     "from a healthy client's send until its pop returns",
	"new_client":      "until a new client has its first message",
}

// counterLabels has the plain name of each counter. A counter with an empty label appears only in JSON and in goals.
var counterLabels = map[string]string{
	"sent":                     "messages sent",
	"unsent":                   "messages not sent in time",
	"settled":                  "messages acked",
	"left":                     "messages unacked at the end",
	"cut_off":                  "messages unfinished at the end",
	"delivered":                "messages delivered",
	"redelivered":              "repeated deliveries",
	"duplicates_handled":       "repeated handler calls",
	"hand_overs":               "repeated handler calls in another consumer",
	"renewals":                 "lease renewals",
	"leases_held":              "leases of the other group",
	"lost":                     "messages lost",
	"settled_twice":            "messages acked twice",
	"corrupt":                  "messages damaged",
	"send_errors":              "failed sends",
	"out_of_count":             "more acks than sends",
	"early":                    "messages delivered too early",
	"delivered_twice":          "messages delivered twice",
	"registered_per_s":         "sessions registered per second",
	"handed_over":              "jobs that reached another worker",
	"not_handed_over":          "jobs that reached no other worker",
	"given_to_the_dead":        "jobs delivered to a dead worker",
	"cut_jobs":                 "jobs whose connection was cut",
	"repeated_jobs":            "jobs repeated after the cut",
	"share_of_burst_percent":   "",
	"share_sustained_percent":  "",
	"delayed_percent_of_plain": "delayed send rate (% of the plain rate)",
	"rss_anon_mb_above_idle":   "growth of the broker's memory (MB)",
	"delay_pending":            "messages still delayed",
	"delay_overdue_ms":         "",
	"delay_index_runs":         "",
	"delay_index_bytes":        "",
	"delay_loops_live":         "",
	"delay_error_max_ms":       "",
	"heartbeat_cpu_percent":    "CPU time for heartbeats (% of a core)",
	"log_bytes":                "final size of the log (bytes)",
	"log_bytes_most":           "peak size of the log (bytes)",
	"memory_bytes_most":        "peak memory of the broker (bytes)",
	"memory_bytes_growth":      "growth of memory in the second half (bytes)",
	"snapshot_bytes_most":      "peak size of a snapshot (bytes)",
	"snapshot_bytes_growth":    "growth of snapshots in the second half (bytes)",
	"connections_cut":          "connections that the broker closed as unread",

	"disk_bytes_per_message":         "bytes per message on the disk, with indexes",
	"log_bytes_per_message":          "bytes per message in the log",
	"send_wire_bytes_per_message":    "bytes per message on the wire, to send it",
	"consume_wire_bytes_per_message": "bytes per message on the wire, to consume it",
}

// counterLabel returns the plain name of a counter, or "" if reports for people omit it.
func (r *Report) counterLabel(name string) string {
	if label, ok := counterLabels[name]; ok {
		return label
	}
	return strings.ReplaceAll(name, "_", " ")
}

// shownCounters returns the labels and values of the counters, except those that the table of goals shows.
func (r *Report) shownCounters() (shown []shownPair) {
	for _, name := range r.order {
		label := r.counterLabel(name)
		if label != "" && !slices.ContainsFunc(r.always, func(g Goal) bool { return g.Metric == name }) {
			shown = append(shown, shownPair{label, strconv.FormatUint(r.Counters[name], 10)})
		}
	}
	return shown
}

// label returns the goal in words.
func (g *GoalResult) label() string {
	relation := ": at most "
	name, bound, ok := strings.Cut(g.Goal, "<=")
	if !ok {
		relation = ": at least "
		name, bound, _ = strings.Cut(g.Goal, ">=")
	}
	if lane, metric, ok := strings.Cut(name, "."); ok && latencies[name] == nil {
		return metric + " of " + lane + relation + bound
	}
	return cmp.Or(counterLabels[name], strings.ReplaceAll(name, "_", " ")) + relation + bound
}
