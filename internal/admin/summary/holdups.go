package summary

import (
	"fmt"
	"strings"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/text/plaintext"
)

// Holdup is a reason why the ready or blocked jobs of a group do not start.
type Holdup = client.Holdup

// Holdups returns what holds up the backlog of a group, the most decisive reason first, with texts that are safe for a
// terminal. It returns nothing if there is no backlog, or if the consumers are merely busy. x is a result of ByGroup, or nil.
func Holdups(x *client.Backlog, consumers int) []Holdup {
	if x == nil || x.Ready+x.ForKeys == 0 {
		return nil
	}
	list := x.Holdups.All()
	if len(list) == 0 {
		list = holdupsOfOlderBroker(x, consumers)
	}
	for i := range list {
		h := &list[i]
		h.Name, h.Text = plaintext.Escape(h.Name), plaintext.Escape(h.Text)
		switch h.Cause {
		case "suspects":
			h.Text += fmt.Sprintf("; %d leased, %d ready", x.Isolated, x.Suspects)
		case "keys":
			h.Text += fmt.Sprintf("; %d blocked", x.ForKeys)
		}
	}
	return list
}

// holdupsOfOlderBroker puts into words the fields that a broker without protocol.FeatureHoldupReasons sets.
func holdupsOfOlderBroker(x *client.Backlog, consumers int) (list []Holdup) {
	add := func(applies bool, cause, name, text string) {
		if applies {
			list = append(list, Holdup{Cause: cause, Name: name, Text: text})
		}
	}
	add(x.Paused, "paused", "a pause", "no job starts until leasemq group resume "+x.Group)
	add(consumers == 0, "no_consumers", "no consumers", "no worker is connected")
	add(x.AtDiskLimit, "disk", "a full disk",
		"jobs start slowly while attempts keep failing, and not at all when the log has no room")
	add(x.AtMemoryLimit, "memory", "memory",
		"its retrying jobs fill their share of the broker's memory; new jobs wait until some of them are done")
	add(x.AtRate, "rate", "its rate", "jobs start as fast as --max-rate allows")
	add(x.AtMaxInFlight, "max_in_flight", "max in flight", "a queue has as many leases as --max-in-flight allows")
	add(x.Suspects > 0 || x.Isolated > 0, "suspects", "suspects", "jobs that lost their worker twice run alone in a consumer")
	add(x.ForKeys > 0, "keys", "key limits", "jobs are blocked by the order or the limit of their keys; see leasemq group keys "+x.Group)
	return list
}

// Causes returns the identifiers of holdups.
func Causes(holdups []Holdup) (causes []string) {
	for _, h := range holdups {
		causes = append(causes, h.Cause)
	}
	return causes
}

// Names returns the names of holdups, separated by commas.
func Names(holdups []Holdup) string {
	names := make([]string, len(holdups))
	for i, h := range holdups {
		names[i] = h.Name
	}
	return strings.Join(names, ", ")
}
