package httpserver

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/internal/state/demand"
)

var groupDemand = desc("leasemq_group_demand",
	"Handlers that the group could keep busy now: its leased jobs, plus the jobs that its rules let start. "+
		"A node of a cluster omits it while its copy of the state may be old.", "group")

// demandCollector exports the demand of each group, by its name.
type demandCollector map[string]uint64

// demandsOf returns the demands of groups. rows must have all topics of those groups.
func demandsOf(groups []string, rows []broker.GroupFigures) demandCollector {
	c := make(demandCollector, len(groups))
	for _, name := range groups {
		c[name] = demand.OfUnboundGroup
	}
	for i := range rows {
		c[rows[i].Group] = rows[i].Demand
	}
	return c
}

func (c demandCollector) Describe(chan<- *prometheus.Desc) {}

func (c demandCollector) Collect(ch chan<- prometheus.Metric) {
	for name, handlers := range c {
		ch <- prometheus.MustNewConstMetric(groupDemand, prometheus.GaugeValue, float64(handlers), name)
	}
}

// isCurrent reports whether the state of b can be trusted. An old demand of 0 would stop all workers of a group.
func isCurrent(b Broker) bool {
	node, ok := b.(interface{ Unready() string })
	return !ok || node.Unready() == ""
}
