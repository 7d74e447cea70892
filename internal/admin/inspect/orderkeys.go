package inspect

import (
	"fmt"

	"github.com/leasemq/leasemq/codec"
)

// orderKeys describes the records that correct what a group knows about its order keys. They store the hash of a key,
// not its text.
func (d *describer) orderKeys(l *Line, t *detail, rec codec.StateRecord) {
	switch r := rec.(type) {
	case *codec.KeyHolds:
		fmt.Fprintf(t, "%d holds:", len(r.Holds))
		for i, h := range r.Holds {
			if group := d.names.group(h.Group); i == 0 {
				l.Group = group
			} else if group != l.Group {
				l.Group = ""
			}
			d.touched.groups = append(d.touched.groups, h.Group)
			end := "ends"
			if h.UntilMs != 0 {
				end = fmt.Sprintf("until %d", h.UntilMs)
			}
			t.item("key %016x for %d:%d by %s %s", h.Key, h.Queue, h.Offset, token(h.Token), end)
		}
	case *codec.KeyStartRow:
		l.Group = d.names.group(r.Group)
		d.touched.groups = append(d.touched.groups, r.Group)
		if r.Key == 0 {
			fmt.Fprintf(t, "the group may start again at %d", r.NextUs/1000)
		} else {
			fmt.Fprintf(t, "key %016x may start again at %d", r.Key, r.NextUs/1000)
		}
	case *codec.LeaseKeys:
		fmt.Fprintf(t, "%d messages:", len(r.Messages))
		for _, m := range r.Messages {
			topic := d.setSubscription(l, m.Sub)
			d.touched.run(topic, m.Queue, m.Offset, 1)
			t.item("sub %d %d:%d has key %016x", m.Sub, m.Queue, m.Offset, m.Key)
		}
	}
}
