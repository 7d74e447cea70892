package standby

import (
	"fmt"
	"io"
	"net/http"
	"sync"
	"time"

	"github.com/leasemq/leasemq/internal/storage/quorum"
)

// maxTargets bounds the memory of a standby that is far behind. Beyond it, the lag is overestimated for a while.
const maxTargets = 4096

// progress measures how far a standby is behind. It compares no clocks of different machines: the standby notes where the
// source's log ended at times of its own clock, and is complete as of such a time once it has flushed that much.
// It is safe for concurrent use.
type progress struct {
	mu         sync.Mutex
	following  bool      // the first copy is finished, and its engine is open
	completeAt time.Time // during the first copy, when the process started
	targets    []target  // not yet reached, oldest first
	lagBytes   uint64
	sourceEnd  uint64
}

// target says that the source's durable log ended at or below a position at some time.
type target struct {
	end uint64
	at  time.Time
}

// begin sets the time from which the lag counts.
func (p *progress) begin(completeAt time.Time, following bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.completeAt, p.following, p.lagBytes = completeAt, following, 0
}

func (p *progress) noteCopy(leftBytes int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lagBytes = uint64(max(leftBytes, 0))
}

func (p *progress) noteSource(end uint64, at time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.sourceEnd = end
	if len(p.targets) < maxTargets {
		p.targets = append(p.targets, target{end, at})
	}
}

// noteStored records the end of the standby's flushed log, and returns the time as of which the standby is complete.
func (p *progress) noteStored(end uint64) (completeAt time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for len(p.targets) > 0 && p.targets[0].end <= end {
		p.completeAt, p.targets = p.targets[0].at, p.targets[1:]
	}
	p.lagBytes = p.sourceEnd - min(end, p.sourceEnd)
	return p.completeAt
}

func (p *progress) read() (following bool, lag time.Duration, lagBytes uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.following, max(time.Since(p.completeAt), 0), p.lagBytes
}

func (p *progress) hasHeardSource() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.sourceEnd != 0
}

const metricsFormat = `# HELP leasemq_standby_following 1 if the standby has finished its first copy and has opened it.
# TYPE leasemq_standby_following gauge
leasemq_standby_following %d
# HELP leasemq_standby_lag_seconds Time since the newest moment for which the standby has all records of its source.
# TYPE leasemq_standby_lag_seconds gauge
leasemq_standby_lag_seconds %.3f
# HELP leasemq_standby_lag_bytes Log that the source had when it last answered, and that the standby has not stored.
# TYPE leasemq_standby_lag_bytes gauge
leasemq_standby_lag_bytes %d
# HELP leasemq_standby_damaged 1 if the copy has damage that the standby has not yet repaired from its source.
# TYPE leasemq_standby_damaged gauge
leasemq_standby_damaged %d
`

// Handler serves /healthz, /readyz and /metrics.
func (s *Standby) Handler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /healthz", func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "ok\n") })
	mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, _ *http.Request) {
		following, lag, lagBytes := s.progress.read()
		state, code := "ready", http.StatusOK
		if !s.damage.since().IsZero() {
			state, code = "damaged", http.StatusServiceUnavailable
		} else if !following {
			state, code = "starting", http.StatusServiceUnavailable
		} else if lag > quorum.MaxReadyLag {
			state, code = "behind", http.StatusServiceUnavailable
		} else if !s.progress.hasHeardSource() {
			state, code = "starting", http.StatusServiceUnavailable
		}
		w.WriteHeader(code)
		fmt.Fprintf(w, "%s: the lag is %.1f s and %d bytes\n", state, lag.Seconds(), lagBytes)
	})
	mux.HandleFunc("GET /metrics", func(w http.ResponseWriter, _ *http.Request) {
		following, lag, lagBytes := s.progress.read()
		gauge := map[bool]int{true: 1}
		w.Header().Set("Content-Type", "text/plain; version=0.0.4; charset=utf-8")
		fmt.Fprintf(w, metricsFormat, gauge[following], lag.Seconds(), lagBytes, gauge[!s.damage.since().IsZero()])
	})
	return mux
}
