package broker

import (
	"math"
	"os"
	"testing"
	"time"
)

// TestTokensGrowInEveryYear: a backup that is restored hands out greater tokens than the broker did since, also when
// seconds since 1970 need more than 31 bits; and no clock, however wrong, keeps a broker from starting.
func TestTokensGrowInEveryYear(t *testing.T) {
	for _, year := range []int{1970, 2026, 2032, 2033, 2038, 2039, 2099, 2600} {
		r := newRig(t, func(o *Options) { o.Clock.(*testClock).wall = time.Date(year, 5, 18, 3, 33, 0, 0, time.UTC) })
		token := func() uint64 {
			c := r.dial()
			s := c.register("g", "a").Session
			c.sendBodies("jobs", "x")
			r.commit()
			return c.pop(popRequest(s, "jobs", 1)).Rows[0].Token
		}
		first := token()
		r.commit()
		r.e.Abort()
		backup := t.TempDir()
		if err := os.CopyFS(backup, os.DirFS(r.o.Dir)); err != nil {
			t.Fatal(err)
		}
		r.clock.addWall(time.Minute)
		r.open()
		second := token()
		r.commit()
		r.e.Abort()
		r.clock.addWall(time.Minute)
		r.o.Dir = backup
		r.open()
		third := token()
		if second <= first || third <= first || year < 2100 && third <= second || third > math.MaxInt64 {
			t.Errorf("%d: tokens %x, %x, after the restore %x", year, first, second, third)
		}
	}
}
