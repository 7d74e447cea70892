package node

import "testing"

// Another snapshot is due when the log has grown by eight times the length of the newest, or by four times the usual.
func TestSnapshotWait(t *testing.T) {
	const every = 16 << 10
	for bytes, want := range map[int64]int64{0: every, every / 8: every, every / 4: 2 * every, 100 * every: 4 * every} {
		if got := snapshotWait(every, bytes); got != want {
			t.Errorf("a snapshot of %d bytes: the next after %d, not %d", bytes, got, want)
		}
	}
}
