package bench

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/bench/rig"
)

// Rate is the throughput and the latencies of one kind of operation. Scripts rely on its JSON keys.
type Rate struct {
	MessagesPerS float64 `json:"msgs_per_s"`
	MBPerS       float64 `json:"mb_per_s"` // bodies only; 1 MB is 10^6 bytes
	P50          float64 `json:"p50_us"`
	P90          float64 `json:"p90_us"`
	P99          float64 `json:"p99_us"`
	P999         float64 `json:"p999_us"`
	Max          float64 `json:"max_us"`
	Messages     uint64  `json:"messages"`
	Errors       uint64  `json:"errors"` // messages for which a call failed
	Seconds      float64 `json:"seconds"`

	// If the broker answers before it flushes, Seconds and MessagesPerS include the final flush. Answered is the rate
	// without that flush, and FlushSeconds is its duration.
	Answered     float64 `json:"answered_msgs_per_s,omitempty"`
	FlushSeconds float64 `json:"last_flush_s,omitempty"`
}

// rateOf summarizes the latencies in h, for messages of size bytes that were processed within took.
func rateOf(h *Histogram, errors uint64, size int, took time.Duration) Rate {
	seconds := max(took.Seconds(), 1e-9)
	n := h.Count()
	return Rate{
		MessagesPerS: float64(n) / seconds,
		MBPerS:       float64(n) * float64(size) / 1e6 / seconds,
		P50:          rig.Microseconds(h.Quantile(0.50)),
		P90:          rig.Microseconds(h.Quantile(0.90)),
		P99:          rig.Microseconds(h.Quantile(0.99)),
		P999:         rig.Microseconds(h.Quantile(0.999)),
		Max:          rig.Microseconds(h.Max()),
		Messages:     n,
		Errors:       errors,
		Seconds:      seconds,
	}
}

// noise returns pseudo-random bytes that cannot be compressed.
func noise(size int, seed uint64) []byte {
	random := rand.New(rand.NewPCG(seed, 0x6c656173656d71))
	b := make([]byte, size)
	for i := range b {
		b[i] = byte(random.Uint32())
	}
	return b
}

// options returns quiet client options with the run's TLS configuration and credentials.
func (run *Run) options(info string) client.Options {
	o := rig.Quiet(info)
	o.TLS, o.Login = run.TLS, run.Login
	return o
}

// dialAll connects n clients to the run's broker. On an error, it closes those that it has connected.
func (run *Run) dialAll(ctx context.Context, info string, n int) ([]*client.Client, error) {
	return rig.DialAll(ctx, run.Target.Addr, run.options(info), n)
}
