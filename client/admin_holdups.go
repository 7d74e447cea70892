package client

import (
	"slices"
	"strings"

	"github.com/leasemq/leasemq/protocol"
)

// Holdup is a reason why the ready or blocked messages of a group do not start, in the broker's words.
type Holdup struct {
	Cause string // an identifier, such as "drain" or "rate"; later brokers may report new ones
	Name  string // a few words that follow "held up by"
	Text  string // an explanation, with a remedy
}

// Holdups is a list of holdups, the most decisive first. The zero value is empty. Unlike a slice it is comparable, and so
// is a Backlog.
type Holdups struct {
	first Holdup
	rest  any // a Holdups, or nil if the list is empty
}

// All returns the holdups in the list.
func (l Holdups) All() (list []Holdup) {
	for ; l.rest != nil; l = l.rest.(Holdups) {
		list = append(list, l.first)
	}
	return list
}

// With returns the list with those of others whose causes it lacks. It keeps the order of both.
func (l Holdups) With(others ...Holdup) Holdups {
	list := l.All()
	at := len(list)
	for _, h := range slices.Backward(others) {
		if i := slices.IndexFunc(list, func(x Holdup) bool { return x.Cause == h.Cause }); i >= 0 {
			at = i
		} else {
			list = slices.Insert(list, at, h)
		}
	}
	l = Holdups{}
	for _, h := range slices.Backward(list) {
		l = Holdups{h, l}
	}
	return l
}

// These limits bound the memory that the texts of a faulty answer can take. A broker stays far below them.
const (
	maxHoldupReasons  = 32      // per page; the bits of a uint32
	maxHoldupsPerPage = 1 << 16 // 16 for each row of a broker's largest page
	maxPlaceholders   = 4       // per text
)

// holdupsOf returns the holdups of a page by row. It skips entries that are invalid, repeated or beyond the limits.
func holdupsOf(page *protocol.ListBacklogAnswer) map[int]Holdups {
	byRow, seen := map[int]Holdups{}, map[uint32]uint32{} // seen has a bit for each reason of a row
	reasons := page.Reasons[:min(len(page.Reasons), maxHoldupReasons)]
	for _, x := range slices.Backward(page.HeldUp[:min(len(page.HeldUp), maxHoldupsPerPage)]) {
		bit := uint32(1) << x.Reason
		if x.Row >= uint32(len(page.Rows)) || int(x.Reason) >= len(reasons) || seen[x.Row]&bit != 0 {
			continue
		}
		seen[x.Row] |= bit
		row, r := int(x.Row), &reasons[x.Reason]
		byRow[row] = Holdups{Holdup{r.Cause, r.Name, withGroup(r.Text, page.Rows[row].Group)}, byRow[row]}
	}
	return byRow
}

// withGroup puts the name of a group into the text of a holdup.
func withGroup(text, group string) string {
	return strings.Replace(text, protocol.GroupPlaceholder, group, maxPlaceholders)
}
