package locator

import (
	"context"
	"slices"
	"time"
)

// chooseCluster asks the other endpoints for their identities, adopts the cluster that the client has left or else the
// one that most of them state, and returns a connection to it. It closes all other connections, which may include
// first.
func (l *Locator) chooseCluster(ctx context.Context, first *answer, endpoints []Endpoint) *answer {
	answers, nodes := []*answer{first}, countNodes(endpoints)
	if nodes > 1 {
		answers = l.poll(ctx, first, endpoints)
	}
	slices.SortFunc(answers, func(a, b *answer) int {
		return slices.Index(endpoints, a.endpoint) - slices.Index(endpoints, b.endpoint)
	})
	chosen, votes := mostStated(answers)
	if i := slices.IndexFunc(answers, l.home.isLeft); i >= 0 {
		chosen = answers[i]
	}
	if i := slices.IndexFunc(answers, chosen.isRelayedTo); i >= 0 {
		chosen = answers[i]
	}
	for _, a := range answers {
		if a != chosen {
			_ = l.home.check(a.endpoint, a.Broker, chosen.Identity) // for its log line
			a.conn.Close()
		}
	}
	l.home.adopt(chosen, 2*votes < nodes)
	return chosen
}

// Watch checks the other addresses now and then, while the latest connection of Open may lead to the wrong cluster. It
// returns true if the intended cluster has answered. The caller must then close that connection, and call Open again.
// Watch returns false when ctx ends or no doubt remains.
func (l *Locator) Watch(ctx context.Context) (hasMoved bool) {
	for wait := minRecheck; l.home.isDoubtful() && pause(ctx, wait); wait = min(2*wait, maxRecheck) {
		if l.reconsider(ctx) {
			return true
		}
	}
	return false
}

// reconsider adopts the cluster that the client has left, or one that overrules a provisional choice, if either
// answers.
func (l *Locator) reconsider(ctx context.Context) (hasMoved bool) {
	h, endpoints := &l.home, l.resolver.resolve(ctx)
	answers, nodes, before := l.poll(ctx, l.current, endpoints), countNodes(endpoints), h.identity
	for _, a := range answers[1:] {
		a.conn.Close()
	}
	h.expireReturn()
	most, votes := mostStated(answers)
	switch i := slices.IndexFunc(answers, h.isLeft); {
	case i >= 0:
		h.adopt(answers[i], false)
	case most.Identity == h.identity && 2*votes >= nodes:
		h.provisional = false
	case h.provisional && 2*votes > nodes:
		h.adopt(most, false)
	}
	return h.identity != before
}

// poll connects to all other endpoints at once, and returns first and the new connections. The less the missing answers
// could change the result, the sooner it returns.
func (l *Locator) poll(ctx context.Context, first *answer, endpoints []Endpoint) []*answer {
	ctx, cancel := context.WithTimeout(ctx, l.searchLimit(ctx, electionTime))
	defer cancel()
	s := l.newSearch(without(endpoints, first.endpoint), "")
	results := make(chan *answer)
	for _, e := range s.endpoints {
		go func() {
			a, _ := s.openAt(ctx, e)
			results <- a
		}()
	}
	ticker := time.NewTicker(nextCandidateAfter)
	defer ticker.Stop()
	answers, nodes := []*answer{first}, countNodes(endpoints)
	for began, pending := time.Now(), len(s.endpoints); pending > 0; {
		select {
		case a := <-results:
			if pending--; a != nil {
				answers = append(answers, a)
			}
		case <-ticker.C:
			_, votes := mostStated(answers)
			mayBeElecting := 2*votes < nodes && votes <= s.count(dialState.isSilent)
			isDecided := 2*votes > nodes || time.Since(began) >= leaderSearchTime && !mayBeElecting
			if l.home.left != "" { // one answer of that cluster overrules any majority
				isDecided = slices.ContainsFunc(answers, l.home.isLeft)
			}
			if isDecided {
				cancel()
			}
		}
	}
	return answers
}

// mostStated returns the first connection with the most frequent identity, and how many nodes have that identity.
func mostStated(answers []*answer) (first *answer, votes int) {
	stating := map[string][]Endpoint{}
	for _, a := range answers {
		stating[a.Identity] = append(stating[a.Identity], a.endpoint)
	}
	for _, a := range answers {
		if n := countNodes(stating[a.Identity]); n > votes {
			first, votes = a, n
		}
	}
	return first, votes
}
