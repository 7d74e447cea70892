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
func Holdups(x *client.Backlog) []Holdup {
	if x == nil || x.Ready+x.ForKeys == 0 {
		return nil
	}
	list := x.Holdups.All()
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
