package client

import (
	"testing"
	"time"
)

func TestWhenABatchIsDue(t *testing.T) {
	policy, now := batchPolicy{size: 3, wait: time.Minute}, time.Now()
	for name, c := range map[string]struct {
		jobs, maxLosses int
		change          func(last *job)
		want            time.Duration
	}{
		"a partial batch":           {2, 5, func(*job) {}, time.Minute},
		"a full batch":              {3, 5, func(*job) {}, 0},
		"a short lease":             {2, 5, func(j *job) { j.mustStart = true }, 0},
		"a start deadline":          {2, 5, func(j *job) { j.startBy = now.Add(10 * time.Second) }, 5 * time.Second},
		"one loss":                  {2, 5, func(j *job) { j.d.SessionLosses = 1 }, time.Minute},
		"a suspect":                 {2, 5, func(j *job) { j.d.SessionLosses = 2 }, 0},
		"the next loss is too many": {2, 2, func(j *job) { j.d.SessionLosses = 1 }, 0},
		"an unknown limit":          {2, 0, func(*job) {}, 0},
	} {
		var buffer jobBuffer
		for range c.jobs {
			buffer = append(buffer, &job{d: new(Delivery), arrivedAt: now})
		}
		c.change(buffer[c.jobs-1])
		if got := policy.due(buffer, now, c.maxLosses).Sub(now); got != c.want {
			t.Errorf("%s: the batch is due in %v, want %v", name, got, c.want)
		}
	}
}
