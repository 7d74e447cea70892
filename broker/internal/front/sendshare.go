package front

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/broker/internal/stats"
	"github.com/leasemq/leasemq/protocol"
)

// Every answer waits behind the contents of the log's buffer. Sends therefore fill only as much of it as keeps the disk
// busy, and the rest wait in their lanes, where other requests pass them (docs/decisions/003).

const (
	// The share of sends is what the log has recently stored in shareTime, but at least minShareBytes.
	shareTime     = time.Second
	minShareBytes = 8 << 20
	// clusterShareFactor multiplies both, because a leader has two entries on their way.
	clusterShareFactor = 2
	// smallMemoryBytes is the memory below which sends always get their full share. The buffer is allocated anyway,
	// but requests that wait in a lane need more memory.
	smallMemoryBytes = 512 << 20

	// rateWindow is the shortest time over which the log's rate is measured.
	rateWindow = time.Second
	// markEveryBytes is the least distance between two marks.
	markEveryBytes = 256 << 10
)

// sendShare decides how full the log's buffer may be when a SEND or STEP is admitted. The journal lock guards it, except
// for bytes and the fields that never change.
type sendShare struct {
	once               sync.Once
	minBytes, maxBytes int64
	time               time.Duration
	bytes              atomic.Int64

	rate logRate
	// The other records in the buffer do not count against the share, or large results could starve sends.
	sentBytes uint64     // all that SEND and STEP have appended
	marks     []sentMark // oldest first; only the first one may have left the buffer
}

// sentMark is the value of sendShare.sentBytes when the log ended at a position.
type sentMark struct{ position, sentBytes uint64 }

// logPositions is a reading of the log. The records below drained have left its buffer.
type logPositions struct{ stable, drained, appended uint64 }

// init sets the bounds. memoryBytes is 0 if the memory of the container or machine is unknown.
func (s *sendShare) init(maxBytes int64, inCluster bool, memoryBytes uint64) {
	s.minBytes, s.maxBytes, s.time = minShareBytes, maxBytes, shareTime
	if inCluster {
		s.minBytes, s.time = clusterShareFactor*s.minBytes, clusterShareFactor*s.time
	}
	if s.minBytes > maxBytes || memoryBytes != 0 && memoryBytes < smallMemoryBytes {
		s.minBytes = maxBytes
	}
	s.bytes.Store(s.minBytes)
}

// update recomputes the share at the monotonic time now, and reports whether it has grown.
func (s *sendShare) update(now time.Duration, log logPositions) (grown bool) {
	own := max(int64(s.rate.measure(now, log)*s.time.Seconds()), s.minBytes)
	bytes := min(own+s.otherBytes(log), s.maxBytes)
	return bytes > s.bytes.Swap(bytes)
}

// otherBytes returns an upper bound for the bytes in the buffer that no SEND or STEP has appended.
func (s *sendShare) otherBytes(log logPositions) int64 {
	if n := len(s.marks); n == 0 || log.appended-s.marks[n-1].position >= markEveryBytes {
		s.marks = append(s.marks, sentMark{log.appended, s.sentBytes})
	}
	for len(s.marks) > 1 && s.marks[1].position <= log.drained {
		s.marks = slices.Delete(s.marks, 0, 1)
	}
	first := s.marks[0]
	return int64(min(log.appended-first.position-(s.sentBytes-first.sentBytes), log.appended-log.drained))
}

// logRate measures how fast the log becomes stable. A measurement begins and ends with a commit, because one large commit
// would otherwise look fast, however long it took.
type logRate struct {
	bytesPerSecond float64
	began          time.Duration
	from           uint64 // the stable position at began; 0 before the first reading
	stable         uint64 // at the previous reading
}

// measure takes a reading, and returns the latest rate in bytes per second.
func (r *logRate) measure(now time.Duration, log logPositions) float64 {
	isWaiting := log.stable == r.stable && log.stable < log.appended
	r.stable = log.stable
	switch elapsed := now - r.began; {
	case r.from == 0:
		r.began, r.from = now, log.stable
	case elapsed >= rateWindow && !isWaiting:
		r.bytesPerSecond = float64(log.stable-r.from) / elapsed.Seconds()
		r.began, r.from = now, log.stable
	}
	return r.bytesPerSecond
}

// isSend reports whether an opcode is limited to the share of sends.
func isSend(code protocol.Opcode) bool { return code == protocol.OpSend || code == protocol.OpStep }

// initSendShare needs the open log, so it runs when the first loop is created or the node begins to lead.
func (fr *Front) initSendShare() {
	fr.sendShare.once.Do(func() {
		fr.sendShare.init(fr.bufferShare(protocol.OpSend), fr.Options.Quorum != nil, stats.MemoryBytes())
	})
}

// updateSendShare is called at each tick. The caller holds the journal lock.
func (fr *Front) updateSendShare() {
	log := logPositions{stable: fr.Journal.Stable(), drained: fr.Log.Written(), appended: fr.Log.Appended()}
	if fr.Options.Quorum != nil {
		log.drained = log.stable
	}
	if fr.sendShare.update(fr.Clock.Mono(), log) {
		fr.wakeStalled()
	}
}

// AsideBytes returns how much memory the network server grants to requests that wait for room, in addition to its own
// limit. It is the part of the log's buffer that sends give up while the log is slow.
func (l *Loop) AsideBytes() int { return int(l.front.sendShare.maxBytes - l.front.sendShare.minBytes) }
