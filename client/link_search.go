package client

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"
)

// search is one round of attempts to connect. It records what each endpoint did, which tells after a failure whether the
// broker is down, has no leader, or was replaced.
type search struct {
	link      *link
	endpoints []endpoint
	identity  string // that a broker must have; empty accepts any

	mu     sync.Mutex
	states map[endpoint]dialState
}

// dialState is the state of the latest attempt at an endpoint.
type dialState struct {
	accepted bool // the dial has succeeded
	finished bool // the attempt has succeeded, or has failed before its context ended
	err      error
}

func (o dialState) isForeign() bool      { return errors.Is(o.err, errForeign) }
func (o dialState) isSilent() bool       { return o.accepted && !o.finished }
func (o dialState) isUnidentified() bool { return o.accepted && o.err != nil && !o.isForeign() }

func (l *link) newSearch(endpoints []endpoint, identity string) *search {
	return &search{link: l, endpoints: endpoints, identity: identity, states: map[endpoint]dialState{}}
}

func (s *search) record(e endpoint, o dialState) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.states[e] = o
}

func (s *search) stateAt(e endpoint) dialState {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.states[e]
}

// count returns the number of nodes whose state matches.
func (s *search) count(matches func(dialState) bool) int {
	return countNodes(slices.DeleteFunc(slices.Clone(s.endpoints), func(e endpoint) bool { return !matches(s.stateAt(e)) }))
}

// inOrder returns the endpoints, beginning with the most promising one. A single broker returns where it was, whereas
// the node of a cluster that was lost comes last.
func (s *search) inOrder() []endpoint {
	first := slices.Index(s.endpoints, s.link.home.last)
	if first < 0 || s.link.failsOver() {
		first++
	}
	return slices.Concat(s.endpoints[first:], s.endpoints[:first])
}

// run returns a greeted connection to the first endpoint that answers. It fails when every endpoint has failed.
func (s *search) run(ctx context.Context) (c *conn, err error) {
	l, order := s.link, s.inOrder()
	if len(order) == 1 && l.failsOver() { // it may be a load balancer, which picks another node for the second attempt
		order = append(order, order[0])
	}
	if len(order) == 1 {
		c, err = s.openAt(ctx, order[0])
	} else {
		c, err = race(ctx, order, nextAddressAfter, s.openAt)
	}
	if err != nil && !l.failsOver() && !brokerRefused(err) {
		err = s.errorOfSingleBroker(ctx, err)
	}
	return c, err
}

// openAt connects to e and exchanges HELLO. If the broker refuses, the error wraps a *StatusError.
func (s *search) openAt(ctx context.Context, e endpoint) (*conn, error) {
	l, began, dialing := s.link, time.Now(), ctx
	if !l.failsOver() && e != l.home.last && connectionRefused(s.stateAt(l.home.last).err) {
		// Handlers continue only while refusals are recent, so the name's other addresses must not hold up the search.
		var cancel context.CancelFunc
		dialing, cancel = context.WithTimeout(ctx, leaderSearchTime)
		defer cancel()
	}
	nc, err := l.opts.Dialer(dialing, e.dialed)
	if err != nil {
		err = fmt.Errorf("leasemq: connect to %s: %w", e.listed, err)
		if ctx.Err() == nil || s.stateAt(e).err == nil { // an interrupted repetition says nothing new
			s.record(e, dialState{finished: ctx.Err() == nil, err: err})
		}
		return nil, err
	}
	s.record(e, dialState{accepted: true})
	c, err := l.openOver(ctx, nc, e, s.identity)
	s.record(e, dialState{accepted: true, finished: err == nil || ctx.Err() == nil, err: err})
	if err == nil {
		c.openTime = time.Since(began)
	}
	return c, err
}

// errorOfSingleBroker narrows the error of a search down to the broker's own endpoint. A name such as localhost can have
// several addresses, of which the broker listens on only one. Only a refusal at that one proves that the broker is down.
func (s *search) errorOfSingleBroker(ctx context.Context, ofAll error) error {
	for _, e := range s.endpoints {
		if o := s.stateAt(e); o.isUnidentified() {
			return o.err
		}
	}
	last := s.link.home.last
	if err := s.stateAt(last).err; err != nil {
		return err
	}
	if _, unresolved := errors.AsType[*net.DNSError](ofAll); unresolved || last == (endpoint{}) {
		return ofAll
	}
	probe, err := s.link.opts.Dialer(ctx, last.dialed) // the name now resolves to other addresses
	if err != nil {
		return fmt.Errorf("leasemq: connect to %s: %w", last.listed, err)
	}
	probe.Close()
	return fmt.Errorf("leasemq: %s is unreachable, but the broker still answers at its earlier address %s",
		last.listed, last.dialed)
}
