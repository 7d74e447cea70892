package gateway

import (
	"fmt"
	"maps"
	"strconv"
	"sync"
	"time"

	"github.com/leasemq/leasemq/internal/gateway/wire"
	"github.com/leasemq/leasemq/protocol"
)

const (
	// refusalMemory is for how long a refusal must not occur before it is logged again.
	refusalMemory = 10 * time.Minute
	// maxRefusals limits the remembered refusals and the groups in the metric, because clients choose the names.
	maxRefusals = 1024
)

// refusalLog remembers why consumers are being refused. A push consumer repeats a refused receive every second, and
// does not tell its application, so only the gateway can report the problem.
type refusalLog struct {
	mu      sync.Mutex
	lastAt  map[refusalKey]time.Time
	labeled map[string]bool // the groups that have a label in the metric
}

type refusalKey struct {
	subscription
	code wire.Code
	text string
}

// reportRefusal counts the result of a consumer's request if it is a refusal, and logs each reason once. The caller is
// zero if the client was not authenticated.
func (g *Gateway) reportRefusal(c caller, group, topic *wire.Name, result *wire.Status) {
	if result.Code < wire.Code_BAD_REQUEST || result.Code >= wire.Code_INTERNAL || result.Code == wire.Code_NO_MESSAGE {
		return
	}
	clip := func(n *wire.Name) string { return fmt.Sprintf("%.*s", protocol.MaxWireNameBytes, n.GetName()) }
	sub := subscription{clip(group), clip(topic)}
	key := refusalKey{sub, result.Code, result.Text}
	if c.upstream == nil { // unknown clients must not fill the table
		key.subscription = subscription{}
	}
	if result.Code == wire.Code_THROTTLED { // the text has numbers that change
		key.text = ""
	}
	label, first := g.refusals.add(key)
	g.metrics.refusedReceives.WithLabelValues(label, strconv.Itoa(int(result.Code))).Inc()
	if first {
		g.log.Warn("refused a consumer", "group", sub.group, "topic", sub.topic, "consumer", c.id,
			"code", int(result.Code), "reason", result.Text)
	}
}

// add returns the group's label in the metric, and whether the refusal is new.
func (l *refusalLog) add(key refusalKey) (label string, first bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.lastAt == nil {
		l.lastAt, l.labeled = map[refusalKey]time.Time{}, map[string]bool{}
	}
	if l.labeled[key.group] || len(l.labeled) < maxRefusals {
		l.labeled[key.group], label = true, key.group
	}
	if at, known := l.lastAt[key]; !known || time.Since(at) > refusalMemory {
		maps.DeleteFunc(l.lastAt, func(_ refusalKey, at time.Time) bool { return time.Since(at) > refusalMemory })
		if len(l.lastAt) == maxRefusals {
			return label, false
		}
		first = true
	}
	l.lastAt[key] = time.Now()
	return label, first
}
