package bench

import (
	"maps"
	"testing"
)

func TestBytesPerMessageAreReportedOnlyWhereTheyAreTrue(t *testing.T) {
	all := map[string]uint64{"disk_bytes_per_message": 120, "log_bytes_per_message": 110, "send_wire_bytes_per_message": 90}
	for name, x := range map[string]struct{ changes, want map[string]uint64 }{
		"alone":             {nil, all},
		"another sender":    {map[string]uint64{"messages_sent": 150}, nil},
		"another consumer":  {map[string]uint64{"messages_acked": 50}, nil},
		"a deleted segment": {map[string]uint64{"log_first": 1}, map[string]uint64{"log_bytes_per_message": 110, "send_wire_bytes_per_message": 90}},
	} {
		after := footprint{diskBytes: 13_000, metrics: map[string]uint64{
			"messages_sent": 100, "log_appended": 11_000, "requests_send_bytes_received": 8000, "requests_send_bytes_sent": 1000,
		}}
		maps.Copy(after.metrics, x.changes)
		run := finishedRun("send")
		run.countBytes(footprint{diskBytes: 1000, metrics: map[string]uint64{}}, after, 100, 0)
		if got := run.report; !maps.Equal(got.Counters, x.want) || (len(got.Notes) > 0) != (x.want == nil) {
			t.Errorf("%s: %v, with the notes %q", name, got.Counters, got.Notes)
		}
	}
}
