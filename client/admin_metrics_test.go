package client

import (
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// The pages are put together, and of a row that comes twice the later one counts.
func TestBacklogOfSeveralPages(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		c, p := b.client(Options{})
		var got []Backlog
		wait := going(func() (err error) {
			got, err = c.Backlog(t.Context(), BacklogFilter{Group: "g"})
			return err
		})
		var first, second, third protocol.ListBacklogRequest
		p.answer(p.expect(protocol.OpListBacklog, &first), protocol.OK, &protocol.ListBacklogAnswer{Next: 7, Rows: []protocol.Backlog{
			{Topic: "b", Group: "g", Ready: 1, Open: 1}, {Topic: "a", Group: "g", Leased: 2, Open: 2},
		}})
		p.answer(p.expect(protocol.OpListBacklog, &second), protocol.OK, &protocol.ListBacklogAnswer{Next: 9})
		p.answer(p.expect(protocol.OpListBacklog, &third), protocol.OK, &protocol.ListBacklogAnswer{Rows: []protocol.Backlog{{Topic: "b", Group: "g", Filtered: true, PausedMs: 1000, Settled: 7, Sent: 9}}})
		ok(t, wait())
		if want := []Backlog{{Topic: "a", Group: "g", Leased: 2, Open: 2}, {Topic: "b", Group: "g", Filtered: true, Paused: true, PauseLeft: time.Second, Settled: 7, Sent: 9}}; !slices.Equal(got, want) {
			t.Errorf("%+v\nwant %+v", got, want)
		}
		if first != (protocol.ListBacklogRequest{Group: "g"}) || second.From != 7 || third.From != 9 || third.Group != "g" {
			t.Errorf("asked %+v, %+v, %+v", first, second, third)
		}
		for _, f := range []BacklogFilter{{Topic: "a b"}, {Group: "%g"}} {
			_, err := c.Backlog(t.Context(), f)
			wantErr(t, err, ErrInvalid)
		}
		p.quiet()
	})
}
