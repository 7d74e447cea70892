package summary

import (
	"fmt"
	"strings"

	"github.com/leasemq/leasemq/client"
)

// Holdup is a reason why the ready or blocked jobs of a group do not start.
type Holdup struct {
	Cause string // its identifier in JSON
	Name  string // a few words for a list of groups
	Text  string // an explanation for the view of one group
}

// Holdups returns what holds up the backlog of a group, the most decisive reason first. It returns nothing if there is
// no backlog, or if the consumers are merely busy. x is a result of ByGroup, or nil.
func Holdups(x *client.Backlog, consumers int) (list []Holdup) {
	if x == nil || x.Ready+x.ForKeys == 0 {
		return nil
	}
	add := func(applies bool, cause, name, text string) {
		if applies {
			list = append(list, Holdup{cause, name, text})
		}
	}
	add(x.Paused, "paused", "a pause", "no job starts until leasemq group resume "+x.Group)
	add(consumers == 0, "no_consumers", "no consumers", "no worker is connected")
	add(x.AtDiskLimit, "disk", "a full disk",
		"jobs start slowly while attempts keep failing, and not at all when the log has no room")
	add(x.AtMemoryLimit, "memory", "memory",
		"its retrying jobs fill their share of the broker's memory; new jobs wait until some of them are done")
	add(x.Suspects > 0 || x.Isolated > 0, "suspects", "suspects",
		fmt.Sprintf("jobs that lost their worker twice run alone in a consumer; %d leased, %d ready", x.Isolated, x.Suspects))
	add(x.AtRate, "rate", "its rate", "jobs start as fast as --max-rate allows")
	add(x.AtMaxInFlight, "max_in_flight", "max in flight", "a queue has as many leases as --max-in-flight allows")
	add(x.ForKeys > 0, "keys", "key limits",
		fmt.Sprintf("%d blocked by the order or the limit of a key; see leasemq group keys %s", x.ForKeys, x.Group))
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
