package mmaplog

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestLingerKeepsTwoFlushesApart(t *testing.T) {
	const us = time.Microsecond
	for name, c := range map[string]struct {
		linger, pause time.Duration // pause is the time from the first flush to the next record
		bytes         int
		want          time.Duration // from that record to its flush
	}{
		"no linger":    {},
		"short linger": {linger: 300 * us, want: 300*us - sleepOverhead},
		"long linger":  {linger: time.Hour, want: maxLinger - sleepOverhead},
		"late record":  {linger: 300 * us, pause: 200 * us, want: 100*us - sleepOverhead},
		"idle log":     {linger: time.Hour, pause: maxLinger},
		"large batch":  {linger: time.Hour, bytes: smallBatchBytes},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				o := smallOptions(newMemFS(), IOStaged)
				o.SegmentBytes, o.RingBytes = 1<<20, 1<<20
				r, _ := open(t, o)
				defer r.Abort()
				r.linger.sleep = time.Sleep
				commit := func(which string, bytes int, want time.Duration) {
					t.Helper()
					began := time.Now()
					r.add(bytes)
					r.commitAll()
					if took := time.Since(began); took != want {
						t.Errorf("the %s record was committed after %v, want %v", which, took, want)
					}
				}
				r.Linger(c.linger)
				commit("first", 10, 0)
				time.Sleep(c.pause)
				commit("second", c.bytes, c.want)
				commit("third", 10, 0)
			})
		})
	}
}

func TestRecordsThatArriveDuringALingerShareOneWriteAndOneFlush(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, _ := open(t, smallOptions(newMemFS(), IOStaged))
		defer r.Abort()
		r.linger.sleep = time.Sleep
		r.Linger(maxLinger)
		r.add(10)
		r.commitAll()
		before, committed := r.Stats(), r.Committed()
		for range 5 {
			r.add(10)
			r.Kick()
			time.Sleep(maxLinger / 10)
		}
		if r.Committed() != committed {
			t.Error("a record was committed during the linger")
		}
		r.commitAll()
		if s := r.Stats(); s.Writes != before.Writes+1 || s.Flushes != before.Flushes+1 {
			t.Errorf("the records took %d writes and %d flushes", s.Writes-before.Writes, s.Flushes-before.Flushes)
		}
	})
}

func TestKickBeforeSyncLeavesOnlyASmallBatchUnwritten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := smallOptions(newMemFS(), IOStaged)
		o.SegmentBytes, o.RingBytes = 1<<20, 1<<20
		r, _ := open(t, o)
		defer r.Abort()
		wantWritten := func(want bool) {
			t.Helper()
			if synctest.Wait(); (r.Written() == r.Appended()) != want {
				t.Fatalf("appended %d, written %d", r.Appended(), r.Written())
			}
		}
		wantWritten(true)
		r.addAs(10, true)
		r.KickBeforeSync()
		wantWritten(false)
		r.WantSync(r.Appended())
		wantWritten(true)
		r.addAs(smallBatchBytes/2, true)
		r.KickBeforeSync()
		wantWritten(true)
	})
}
