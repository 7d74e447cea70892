package node

import "testing"

func TestAutoWatermarkFollowsTheShareOfTheBroker(t *testing.T) {
	const gib = 1 << 30
	for name, x := range map[string]struct{ total, foreign, margin int64 }{
		"its own disk":             {500 * gib, 0, 50 * gib},
		"its own small disk":       {5 * gib, 0, gib / 2},
		"room for 36 GiB of data":  {500 * gib, 460 * gib, 4 * gib},
		"room for hardly any data": {500 * gib, 498 * gib, gib},
	} {
		var nd Node
		nd.watermark.Store(AutoWatermark)
		nd.disk.total.Store(x.total)
		nd.disk.foreign.Store(x.foreign)
		if got := nd.freeAtWatermark(); got != x.margin {
			t.Errorf("%s: the margin is %d bytes, want %d", name, got, x.margin)
		}
	}
}
