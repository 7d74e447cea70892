package httpserver

import "testing"

func TestMetricsOfEachMember(t *testing.T) {
	got := metricNames(t)
	for name, want := range map[string][2]float64{
		"reachable": {1, 0}, "voter": {1, 0}, "disk_short": {1, 0}, "diverged": {0, 1},
		"lag_bytes": {0, 7}, "lag_seconds": {0, 1.5}, "clock_skew_seconds": {0, -0.25},
	} {
		name = "leasemq_cluster_member_" + name
		if have := [2]float64{value(t, got, name, "a"), value(t, got, name, "b")}; have != want {
			t.Errorf("%s is %v, want %v", name, have, want)
		}
	}
}
