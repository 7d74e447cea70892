package locator

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// lookUpAgainAfter is the interval of new lookups while dials hang.
const lookUpAgainAfter = 500 * time.Millisecond

// search is one round of attempts to connect. It records what each endpoint did, which tells after a failure whether
// the broker is down, has no leader, or was replaced.
type search struct {
	locator   *Locator
	endpoints []Endpoint
	identity  string // that a broker must have; empty accepts any

	repeating sync.Map // the endpoints at which an attempt repeats its dial

	mu     sync.Mutex
	states map[Endpoint]dialState
}

// dialState is the state of the latest attempt at an endpoint.
type dialState struct {
	accepted bool // the dial has succeeded
	finished bool // the attempt has succeeded, or has failed before its context ended
	err      error
}

func (o dialState) isForeign() bool      { return isForeign(o.err) }
func (o dialState) isSilent() bool       { return o.accepted && !o.finished }
func (o dialState) isUnidentified() bool { return o.accepted && o.err != nil && !o.isForeign() }

func (l *Locator) newSearch(endpoints []Endpoint, identity string) *search {
	return &search{locator: l, endpoints: endpoints, identity: identity, states: map[Endpoint]dialState{}}
}

func (s *search) record(e Endpoint, o dialState) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.states[e] = o
}

func (s *search) stateAt(e Endpoint) dialState {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.states[e]
}

// count returns the number of nodes whose state matches.
func (s *search) count(matches func(dialState) bool) int {
	differs := func(e Endpoint) bool { return !matches(s.stateAt(e)) }
	return countNodes(slices.DeleteFunc(slices.Clone(s.endpoints), differs))
}

// inOrder returns the endpoints, beginning with the most promising one. A single broker returns where it was, whereas
// the node of a cluster that was lost comes last.
func (s *search) inOrder() []Endpoint {
	first := slices.Index(s.endpoints, s.locator.home.last)
	if first < 0 || s.locator.FailsOver() {
		first++
	}
	return slices.Concat(s.endpoints[first:], s.endpoints[:first])
}

// runFollowingNames is like run, but looks the names up again while dials hang, and also searches any new endpoints.
// It returns the search that has succeeded, or else s.
func (s *search) runFollowingNames(ctx context.Context) (*answer, *search, error) {
	if s.locator.resolver.lookup == nil {
		a, err := s.run(ctx)
		return a, s, err
	}
	ctx, cancel := context.WithCancel(ctx)
	var moved *answer
	var later *search
	var following sync.WaitGroup
	following.Go(func() {
		for moved == nil && pause(ctx, lookUpAgainAfter) {
			if s.count(dialState.isSilent) > 0 { // the node is slow or awaits an election, and so would any other
				continue
			}
			if endpoints := s.locator.resolver.resolve(ctx); slices.ContainsFunc(endpoints, s.isNew) {
				moved, later, _ = s.locator.newSearch(endpoints, s.identity).runFollowingNames(ctx)
			}
		}
		cancel()
	})
	a, err := s.run(ctx)
	cancel()
	following.Wait()
	switch {
	case moved == nil:
		return a, s, err
	case a != nil:
		a.conn.Close()
	}
	return moved, later, nil
}

// isNew reports whether e is a resolved endpoint that the search does not have.
func (s *search) isNew(e Endpoint) bool {
	return e.Dialed != e.Listed && !slices.Contains(s.endpoints, e)
}

// foreignClusters returns how many nodes have stated each identity other than the one that was searched for.
func (s *search) foreignClusters() map[string]int {
	stating := map[string][]Endpoint{}
	for _, e := range s.endpoints {
		if foreign, ok := errors.AsType[*foreignError](s.stateAt(e).err); ok {
			stating[foreign.stated] = append(stating[foreign.stated], e)
		}
	}
	nodes := map[string]int{}
	for identity, endpoints := range stating {
		nodes[identity] = countNodes(endpoints)
	}
	return nodes
}

// run returns a greeted connection to the first endpoint that answers. It fails when every endpoint has failed.
func (s *search) run(ctx context.Context) (a *answer, err error) {
	l, order := s.locator, s.inOrder()
	switch {
	case len(order) > 1:
		a, err = l.race(ctx, order, NextAddressAfter, s.openAt)
	case l.FailsOver():
		a, err = s.openAtBalancer(ctx, order[0])
	default:
		a, err = s.openAt(ctx, order[0])
	}
	if err != nil && !l.FailsOver() && !l.greeter.IsRefusal(err) {
		err = s.errorOfSingleBroker(ctx, err)
	}
	return a, err
}

// openAtBalancer connects to a cluster's only address. That may be a load balancer, so even a refusal deserves a second
// attempt. Both attempts can reach a frozen node, so the later one is replaced if it stays silent.
//
// More or quicker attempts would do harm. During an election every node is silent, and must hold the connections of all
// clients and pay for their TLS handshakes.
func (s *search) openAtBalancer(ctx context.Context, e Endpoint) (*answer, error) {
	var hasPatientAttempt atomic.Bool
	twice := []Endpoint{e, e}
	return s.locator.race(ctx, twice, NextAddressAfter, func(ctx context.Context, e Endpoint) (*answer, error) {
		if hasPatientAttempt.CompareAndSwap(false, true) {
			defer hasPatientAttempt.Store(false)
			return s.openAt(ctx, e)
		}
		return s.openUnlessSilent(ctx, e)
	})
}

// openUnlessSilent is like openAt, but gives up after the silence that would also end an open connection.
func (s *search) openUnlessSilent(ctx context.Context, e Endpoint) (*answer, error) {
	attempt, cancel := context.WithCancel(ctx)
	var watching sync.WaitGroup
	watching.Go(func() {
		s.locator.redialer.outwait(attempt, MaxSilence, greetingTurns)
		cancel()
	})
	a, err := s.openAt(attempt, e)
	cancel()
	watching.Wait()
	if errors.Is(err, context.Canceled) && ctx.Err() == nil {
		err = fmt.Errorf("leasemq: connect to %s: %w", e.Listed, context.DeadlineExceeded)
	}
	return a, err
}

// openAt connects to e, greets its broker, and records the outcome.
func (s *search) openAt(ctx context.Context, e Endpoint) (*answer, error) {
	l, began, dialing := s.locator, time.Now(), ctx
	if !l.FailsOver() && e != l.home.last && IsConnectionRefused(s.stateAt(l.home.last).err) {
		// Handlers continue only while refusals are recent, so the name's other addresses must not hold up the search.
		var cancel context.CancelFunc
		dialing, cancel = context.WithTimeout(ctx, leaderSearchTime)
		defer cancel()
	}
	nc, err := s.dial(dialing, e)
	if err != nil {
		err = fmt.Errorf("leasemq: connect to %s: %w", e.Listed, err)
		if ctx.Err() == nil || s.stateAt(e).err == nil { // an interrupted repetition says nothing new
			s.record(e, dialState{finished: ctx.Err() == nil, err: err})
		}
		return nil, err
	}
	s.record(e, dialState{accepted: true})
	a, err := l.greet(ctx, nc, e, s.identity, began)
	s.record(e, dialState{accepted: true, finished: err == nil || ctx.Err() == nil, err: err})
	return a, err
}

// dial connects to e. Of the attempts at one endpoint, only one at a time repeats a dial that hangs.
func (s *search) dial(ctx context.Context, e Endpoint) (net.Conn, error) {
	l := s.locator
	// A user's Dialer may take long for reasons of its own, and so may the lookup of a name that is not resolved.
	if _, _, isName := splitName(e.Dialed); isName || l.resolver.lookup == nil {
		return l.dial(ctx, e.Dialed)
	}
	if _, isTaken := s.repeating.LoadOrStore(e, true); isTaken {
		return l.dial(ctx, e.Dialed)
	}
	defer s.repeating.Delete(e)
	return l.redialer.dial(ctx, l.dial, e.Dialed)
}

// errorOfSingleBroker narrows the error of a search down to the broker's own endpoint. A name such as localhost can
// have several addresses, of which the broker listens on only one. Only a refusal at that one proves that the broker is
// down.
func (s *search) errorOfSingleBroker(ctx context.Context, ofAll error) error {
	for _, e := range s.endpoints {
		if o := s.stateAt(e); o.isUnidentified() {
			return o.err
		}
	}
	last := s.locator.home.last
	if err := s.stateAt(last).err; err != nil {
		return err
	}
	if _, unresolved := errors.AsType[*net.DNSError](ofAll); unresolved || last == (Endpoint{}) {
		return ofAll
	}
	// The name now resolves to other addresses. If the earlier one is gone, its silence must not hold up the next
	// search.
	ctx, cancel := context.WithTimeout(ctx, max(leaderSearchTime, 3*s.locator.home.lastOpenTime))
	defer cancel()
	probe, err := s.locator.dial(ctx, last.Dialed)
	if err != nil {
		return fmt.Errorf("leasemq: connect to %s: %w", last.Listed, err)
	}
	probe.Close()
	return fmt.Errorf("leasemq: %s is unreachable, but the broker still answers at its earlier address %s",
		last.Listed, last.Dialed)
}
