package httpserver

import "net/http"

// condition is what the broker can do at a moment.
type condition struct {
	state state
	why   string // for people; may be empty
	// needed: consumers must reach the broker all the same, to finish what they hold.
	needed bool
}

type state string

// The states, the worst one that holds counts.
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
	case s.over:
		return condition{state: draining, why: "the broker is stopping"}
	case b == nil:
		return condition{state: recovering, why: "the broker reads its log; clients cannot connect yet"}
	case b.Err() != nil:
		return condition{state: failed, why: b.Err().Error()}
	case b.Draining():
		return condition{state: draining, why: "the broker is stopping"}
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

// tell answers with the state, and with the reason where who asks may know it.
func (s *Server) tell(w http.ResponseWriter, r *http.Request, code int, c condition) {
	text := string(c.state)
	if c.why != "" && s.access.reasons(r) {
		text += ": " + c.why
	}
	sayText(w, code, text)
}

// health answers whether the broker has failed. All other states are no reason to start it again.
func (s *Server) health(w http.ResponseWriter, r *http.Request) {
	c, code := s.condition(), http.StatusOK
	if c.state == failed {
		code = http.StatusServiceUnavailable
	}
	s.tell(w, r, code, c)
}

// ready answers whether the broker takes all requests and gives out messages. With exclude=disk it also counts as ready
// when it does not, and consumers must reach it all the same: what they settle makes room on a full disk, and ends a
// drain.
func (s *Server) ready(w http.ResponseWriter, r *http.Request) {
	c, code := s.condition(), http.StatusOK
	for _, name := range r.URL.Query()["exclude"] {
		if name != "disk" {
			sayText(w, http.StatusBadRequest, "exclude="+name+": only disk can be left out")
			return
		}
	}
	switch {
	case c.needed && r.URL.Query().Has("exclude"):
	case c.state == readOnly:
		code = http.StatusInsufficientStorage
	case c.state != ready:
		code = http.StatusServiceUnavailable
	}
	s.tell(w, r, code, c)
}
