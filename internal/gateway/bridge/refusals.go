package bridge

import (
	"fmt"
	"maps"
	"strconv"
	"sync"
	"time"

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
	Subscription
	code Code
	text string
}

// ReportRefusal counts the error of a consumer's request if it is a refusal, and logs each reason once. u is nil if the
// client was not authenticated.
func (b *Bridge) ReportRefusal(u *Upstream, consumer, group, topic string, err error) {
	if err == nil {
		return
	}
	code := CodeOf(err)
	if !code.IsRefusal() {
		return
	}
	clip := func(name string) string { return fmt.Sprintf("%.*s", protocol.MaxWireNameBytes, name) }
	sub := Subscription{clip(group), clip(topic)}
	key := refusalKey{sub, code, err.Error()}
	if u == nil { // unknown clients must not fill the table
		key.Subscription = Subscription{}
	}
	if code == Throttled { // the text has numbers that change
		key.text = ""
	}
	label, first := b.refusals.add(key)
	b.Metrics.refusedReceives.WithLabelValues(label, strconv.Itoa(int(code))).Inc()
	if first {
		b.Log.Warn("refused a consumer", "group", sub.Group, "topic", sub.Topic, "consumer", consumer,
			"code", int(code), "reason", err.Error())
	}
}

// add returns the group's label in the metric, and whether the refusal is new.
func (l *refusalLog) add(key refusalKey) (label string, first bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.lastAt == nil {
		l.lastAt, l.labeled = map[refusalKey]time.Time{}, map[string]bool{}
	}
	if l.labeled[key.Group] || len(l.labeled) < maxRefusals {
		l.labeled[key.Group], label = true, key.Group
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
