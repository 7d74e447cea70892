package httpserver

import (
	"net/http"
	"slices"

	"github.com/leasemq/leasemq/protocol"
)

// condition is the broker's current state, as the health endpoints report it.
type condition struct {
	state state
	why   string // an explanation for operators; may be empty
	// consumersNeedAccess is set if the broker is not ready, but consumers must still reach it to finish their jobs.
	consumersNeedAccess bool
}

type state string

// These are the states of a broker. If several apply, the most severe one is reported.
const (
	failed     state = "failed"
	draining   state = "draining"
	recovering state = "recovering"
	readOnly   state = "read-only"
	ready      state = "ready"
)

var states = [...]state{ready, readOnly, recovering, draining, failed}

func (s *Server) condition() condition {
	s.mu.RLock()
	defer s.mu.RUnlock()
	b := s.broker
	switch {
	case s.detached:
		return condition{state: draining, why: "the broker is stopping"}
	case b == nil && s.explain != nil:
		return condition{state: recovering, why: s.explain()}
	case b == nil:
		return condition{state: recovering, why: "the broker reads its log; clients cannot connect yet"}
	case b.Err() != nil:
		return condition{state: failed, why: b.Err().Error()}
	case b.Draining() && hasHandedOver(b):
		return condition{state: draining, why: "the broker has handed over to its standby"}
	case b.Draining():
		return condition{state: draining, why: "the broker is stopping"}
	case writesStalled(b):
		return condition{state: recovering, why: "the broker cannot flush its log"}
	case b.Withholds() > 0:
		return condition{draining, "no messages are given out, so that the broker can be stopped", true}
	}
	if node, ok := b.(interface{ Unready() string }); ok {
		if why := node.Unready(); why != "" {
			return condition{state: recovering, why: why}
		}
	}
	if why := b.SendsRefused(); why != "" {
		return condition{readOnly, why, true}
	}
	return condition{state: ready}
}

func hasHandedOver(b Broker) bool {
	return slices.ContainsFunc(b.Stats(), func(x protocol.Stat) bool { return x.Name == "handed_over" })
}

func writesStalled(b Broker) bool {
	engine, ok := b.(interface{ WritesStalled() bool })
	return ok && engine.WritesStalled()
}

// writeCondition responds with the state, and with its reason if the client may see that.
func (s *Server) writeCondition(w http.ResponseWriter, r *http.Request, code int, c condition) {
	text := string(c.state)
	if c.why != "" && s.access.maySeeReasons(r) {
		text += ": " + c.why
	}
	writeText(w, code, text)
}

// health serves /healthz. It fails only if the broker has failed, because a restart helps in no other state.
func (s *Server) health(w http.ResponseWriter, r *http.Request) {
	c, code := s.condition(), http.StatusOK
	if c.state == failed {
		code = http.StatusServiceUnavailable
	}
	s.writeCondition(w, r, code, c)
}

// ready serves /readyz, which succeeds if the broker accepts all requests and delivers messages. With exclude=disk, it
// also succeeds while the disk is full or the broker is being drained. Consumers must still reach the broker then,
// because their acks free disk space and complete the drain.
func (s *Server) ready(w http.ResponseWriter, r *http.Request) {
	c, code := s.condition(), http.StatusOK
	for _, name := range r.URL.Query()["exclude"] {
		if name != "disk" {
			writeText(w, http.StatusBadRequest, "exclude="+name+": only disk can be left out")
			return
		}
	}
	switch {
	case c.consumersNeedAccess && r.URL.Query().Has("exclude"):
	case c.state == readOnly:
		code = http.StatusInsufficientStorage
	case c.state != ready:
		code = http.StatusServiceUnavailable
	}
	s.writeCondition(w, r, code, c)
}
