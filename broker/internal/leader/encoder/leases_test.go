package encoder

import (
	"testing"

	"github.com/leasemq/leasemq/protocol"
)

func TestOnlyLeasesOnEqualTermsFormARun(t *testing.T) {
	for name, c := range map[string]struct {
		change  func(a *Answer, last *Row)
		members int
	}{
		"equal leases":         {func(*Answer, *Row) {}, 2},
		"a gap":                {func(_ *Answer, r *Row) { r.Offset = 9 }, 2},
		"another stem":         {func(_ *Answer, r *Row) { r.Offset = 1 << 32 }, 1},
		"another queue":        {func(_ *Answer, r *Row) { r.Queue++ }, 1},
		"a job with steps":     {func(_ *Answer, r *Row) { r.Steps = protocol.JobHasSteps }, 1},
		"a later attempt":      {func(_ *Answer, r *Row) { r.Attempts++ }, 1},
		"a pull":               {func(a *Answer, _ *Row) { a.Pop.IsPull = true }, 0},
		"a checkpoint":         {func(a *Answer, _ *Row) { a.HasCheckpoints = true }, 0},
		"a repeated pop":       {func(a *Answer, _ *Row) { a.Terms = make([]Terms, 3) }, 0},
		"a read from the disk": {func(a *Answer, _ *Row) { a.Pop.IsProtected = true }, 0},
	} {
		a := &Answer{Pop: Pop{TakesRuns: true}, Rows: []Row{{Offset: 1}, {Offset: 2}, {Offset: 3}}}
		c.change(a, &a.Rows[2])
		if got := a.markMembers(); got != c.members {
			t.Errorf("%s: %d members, want %d", name, got, c.members)
		}
	}
}
