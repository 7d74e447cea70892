package leader

import (
	"testing"

	"github.com/leasemq/leasemq/protocol"
)

func TestOnlyLeasesOnEqualTermsFormARun(t *testing.T) {
	for name, c := range map[string]struct {
		change  func(w *Pop, last *popRow)
		members int
	}{
		"equal leases":         {func(*Pop, *popRow) {}, 2},
		"a gap":                {func(_ *Pop, r *popRow) { r.offset = 9 }, 2},
		"another stem":         {func(_ *Pop, r *popRow) { r.offset = 1 << 32 }, 1},
		"another queue":        {func(_ *Pop, r *popRow) { r.queue++ }, 1},
		"a job with steps":     {func(_ *Pop, r *popRow) { r.steps = protocol.JobHasSteps }, 1},
		"a later attempt":      {func(_ *Pop, r *popRow) { r.attempts++ }, 1},
		"a pull":               {func(w *Pop, _ *popRow) { w.pull.on = true }, 0},
		"a checkpoint":         {func(w *Pop, _ *popRow) { w.result.noted = true }, 0},
		"a repeated pop":       {func(w *Pop, _ *popRow) { w.result.terms = make([]leaseTerms, 3) }, 0},
		"a read from the disk": {func(w *Pop, _ *popRow) { w.unsent = new(unsentAnswer) }, 0},
	} {
		w := &Pop{result: popResult{rows: []popRow{{offset: 1}, {offset: 2}, {offset: 3}}}}
		c.change(w, &w.result.rows[2])
		if got := w.markMembers(true); got != c.members {
			t.Errorf("%s: %d members, want %d", name, got, c.members)
		}
	}
}
