package protocol

import (
	"slices"
	"strings"
	"testing"
)

// A profile with any single legal rule beside it makes legal rules, and the rule is what was asked for.
func TestProfileWithOneRule(t *testing.T) {
	for _, p := range slices.Concat(Profiles, Heartbeats) {
		if err := p.Rules.Validate(); err != nil || p.Rules.WithDefaults().FewHeartbeats() {
			t.Errorf("%s: %v", p.Name, err)
		}
		for i := range Rules {
			x := &Rules[i]
			for _, value := range []uint64{x.Least, x.Most} {
				var r GroupRules
				if x.Refused || value == 0 || !x.Set(&r, value) {
					continue
				}
				all := p.Complete(r)
				if err := all.Validate(); err != nil || x.Get(&all) != value {
					t.Errorf("%s with %s %d: %v, it is %d", p.Name, x.Name, value, err, x.Get(&all))
				}
				if err := all.WithDefaults().Validate(); err != nil {
					t.Errorf("%s with %s %d and defaults: %v", p.Name, x.Name, value, err)
				}
			}
		}
	}
}

func TestProfileNamed(t *testing.T) {
	for _, name := range NamesOfProfiles(Profiles) {
		if p, err := ProfileNamed(name); err != nil || p.Name != name {
			t.Errorf("%s: %+v, %v", name, p, err)
		}
	}
	if _, err := ProfileNamed("job"); err == nil || !strings.Contains(err.Error(), `"job"; there are jobs, events`) {
		t.Errorf("got %v", err)
	}
	if _, err := HeartbeatsNamed("fast"); err == nil || !strings.Contains(err.Error(), `"fast"; there are realtime, standard, tolerant`) {
		t.Errorf("got %v", err)
	}
}
