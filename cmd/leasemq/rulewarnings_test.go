package main

import (
	"strings"
	"testing"
)

func TestRulesWithoutEffectAreTakenWithAWarning(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		for _, c := range []struct{ args, want string }{
			{"create g --on-dead hold", "--on-dead hold has no effect without --ordered"},
			{"update g --ordered --max-failures 3", ""},
			{"update g --on-dead hold", ""},
			{"update g --move-within 1m", "--move-within has no effect without --assigned"},
			{"create h --assigned --move-within 1m --stalled-after 1m", ""},
			{"update h --max-failures 3", "--max-failures has no effect while the group is assigned"},
			{"update h --on-stalled release", "--on-stalled has no effect"},
			{"update h --assigned=false --max-failures 4", ""},
		} {
			got := at(t, b, "", append([]string{"group"}, strings.Fields(c.args)...)...).stderr
			if !strings.Contains(got, c.want) || c.want == "" && strings.Contains(got, "no effect") {
				t.Errorf("group %s: %q, want %q", c.args, got, c.want)
			}
		}
	})
}
