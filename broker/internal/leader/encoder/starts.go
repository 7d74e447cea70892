package encoder

import (
	"github.com/leasemq/leasemq/broker/internal/tasks"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state"
)

// This file feeds the counts per task (package tasks) with deliveries.

// maxSampledStarts is how many jobs of one pop have their wait time measured. Measuring all jobs of a large pop would
// add a twentieth to its CPU time, and they have usually waited about equally long.
const maxSampledStarts = 4

// chooseSample selects the rows sampled, sampled+stride and so on, each of which stands for stride rows. The first one
// changes from one pop to the next, so that a pattern in the order of tasks favors none of them.
func (a *Answer) chooseSample() {
	a.stride = max((len(a.Rows)+maxSampledStarts-1)/maxSampledStarts, 1)
	a.sampled = int(a.Token % uint64(a.stride))
}

func (a *Answer) isSampled(row int) bool {
	return uint32(row)%uint32(a.stride) == uint32(a.sampled)
}

// noteStart notes the delivery of a job if its verified record has a tag.
func (a *Answer) noteStart(row *Row, record, payload []byte) {
	tag := codec.Tag(payload)
	if len(tag) == 0 || a.Pop.IsPull {
		return
	}
	s := tasks.Start{Tag: tag, First: row.Attempts <= 1 && !row.Resumed}
	if s.First {
		s.VisibleMs = state.VisibleMs(record, row.Flags, a.aheadMs)
	}
	a.starts = append(a.starts, s)
}

// countStarts counts the noted deliveries, unless the answer was encoded before.
func (en *Encoder) countStarts(a *Answer, nowMs int64) {
	if len(a.starts) > 0 && !a.Pop.IsRepeated && a.counted != a.Token {
		a.counted = a.Token
		key := tasks.Key{Group: a.Pop.Group, Topic: a.Pop.Topic}
		en.tasks.Started(key, a.starts, uint64(a.stride), nowMs, en.env.DelayNowMs())
	}
}

// forgetStarts drops the references to the answer's buffer.
func (a *Answer) forgetStarts() {
	clear(a.starts)
	a.starts, a.heads = a.starts[:0], a.heads[:0]
}
