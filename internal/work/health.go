package work

import (
	"context"
	"fmt"
	"net/http"
	"sync"
	"time"

	"github.com/leasemq/leasemq/client"
)

// Health answers the probes of a container platform.
//
// Readiness tells a rolling update when it may stop an old worker. Once it is reached, only a shutdown ends it: a process
// that is being replaced or a broker that is down says nothing about this deployment. Liveness depends on neither.
type Health struct {
	stopping <-chan struct{}

	mu      sync.Mutex
	pending map[int]bool // the indexes of the processes that have never registered all their consumers
}

// NewHealth returns the health of a run with the given options, which shuts down when ctx ends.
func NewHealth(ctx context.Context, o Options) *Health {
	h := &Health{stopping: ctx.Done(), pending: map[int]bool{0: true}}
	if o.Persistent {
		for index := range o.Workers {
			h.pending[index] = true
		}
	}
	return h
}

// Handler serves /healthz and /readyz.
func (h *Health) Handler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /healthz", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, "ok") })
	mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, _ *http.Request) {
		h.mu.Lock()
		starting := len(h.pending) > 0
		h.mu.Unlock()
		switch {
		case isClosed(h.stopping):
			http.Error(w, "stopping", http.StatusServiceUnavailable)
		case starting:
			http.Error(w, "starting", http.StatusServiceUnavailable)
		default:
			fmt.Fprintln(w, "ready")
		}
	})
	return mux
}

// expect returns the function that each of a process's consumers calls once, when it has registered. It returns nil if
// h is nil, or if a process with that index has been ready before.
func (h *Health) expect(index, consumers int) (registered func()) {
	if h == nil {
		return nil
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.pending[index] {
		return nil
	}
	return func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		if consumers--; consumers == 0 {
			delete(h.pending, index)
		}
	}
}

const registrationPollInterval = 20 * time.Millisecond

// watchRegistration calls registered when the consumer has had its first session. Call stop after its Run has returned.
func watchRegistration(consumer *client.Consumer, registered func()) (stop func()) {
	ended := make(chan struct{})
	go func() {
		for last := false; !last; {
			last = closedWithin(ended, registrationPollInterval)
			if consumer.Stats().Sessions > 0 {
				registered()
				return
			}
		}
	}()
	return func() { close(ended) }
}
