package client

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"
)

// An address can lead to a foreign broker, because it is mistyped or because another installation has taken it over.
// Every broker therefore states the identity of its cluster in HELLO, and the client stays with one identity.
//
// Only a leader answers HELLO. A node without a leader accepts the connection and stays silent, so any address that
// accepts a connection without stating an identity may belong to the client's cluster.
//
// A promoted standby has the identity of its source, and a higher site number. The client never returns to a lower
// one, because the old site would accept jobs that no worker gets.
//
// python/src/leasemq/_sender/identity.py has the same rules.

const (
	// identityPrefix begins a broker id that is an identity. A broker that states none matches any.
	identityPrefix = "leasemq-"
	// electionTime is how long a new client waits for silent addresses that could change its choice.
	electionTime = 3 * time.Second
	// leaveAfter is how long a cluster must seem replaced before the client leaves it.
	leaveAfter = 5 * time.Second
	// leaveForMinorityAfter applies instead if fewer than half of the addresses lead to the other cluster, or DNS
	// fails. The cluster is then more likely to be stopped, for a restore for example.
	leaveForMinorityAfter = 10 * time.Minute
	// returnWithin limits the return to a cluster that was left without that long wait. If such a cluster starts later,
	// it has probably been retired, and has no workers.
	returnWithin = 10 * time.Minute
	// The pause between two checks of a doubtful choice doubles within these bounds.
	minRecheck, maxRecheck = 2 * time.Second, 30 * time.Second
)

// errForeign marks an address at which the broker of another cluster answers.
var errForeign = errors.New("it belongs to another cluster")

// errFormerSite marks an address at which a broker answers that its standby has replaced.
var errFormerSite = errors.New("a promoted standby has replaced it; if its address is right, see \"Return to the old data\" in docs/standby.md")

// sameCluster compares two identities. The empty one matches any.
func sameCluster(a, b string) bool { return a == "" || b == "" || a == b }

// home is what a link knows of its cluster. Concurrent attempts to connect may call check, but no other method.
type home struct {
	log           *slog.Logger
	identity      string    // empty until a broker has stated one
	provisional   bool      // fewer than half of the addresses have stated it, so a majority can still overrule it
	left          string    // the identity that the link has had to leave, and to which it returns if it can
	returnUntil   time.Time // when the link forgets left; zero for never
	last          endpoint  // of the latest connection
	single        bool      // that connection was to a single broker
	replacedSince time.Time // since when every search has found the cluster replaced, or zero
	waitsLong     bool      // the latest search calls for leaveForMinorityAfter
	reported      sync.Map  // the foreign identity that was last logged for each endpoint
	sites         sync.Map  // the highest site number that the link has used, by identity
}

// check returns an error, and logs it once, if c states an identity other than want, or a former site.
func (h *home) check(c *conn, want string) error {
	if c.site != 0 && c.site < h.newestSite(c.identity) {
		if before, _ := h.reported.Swap(c.endpoint, c.site); before != c.site {
			h.log.Warn("ignoring a broker that a promoted standby has replaced", "broker", c.addr)
		}
		return fmt.Errorf("leasemq: broker at %s: %w", c.addr, errFormerSite)
	}
	if sameCluster(c.identity, want) {
		h.reported.Delete(c.endpoint)
		return nil
	}
	if before, _ := h.reported.Swap(c.endpoint, c.identity); before != c.identity {
		h.log.Warn("ignoring a broker of another cluster", "broker", c.addr, "identity", c.identity, "expected", want)
	}
	return fmt.Errorf("leasemq: broker at %s: %w (%s instead of %s)", c.addr, errForeign, c.identity, want)
}

// join records that the link uses c.
func (h *home) join(c *conn) {
	h.last, h.single, h.replacedSince = c.endpoint, !c.direct && !c.relayed, time.Time{}
	if c.site > h.newestSite(c.identity) {
		h.sites.Store(c.identity, c.site)
	}
}

func (h *home) newestSite(identity string) uint32 {
	stored, _ := h.sites.Load(identity)
	site, _ := stored.(uint32)
	return site
}

// adopt makes the cluster of c the link's own.
func (h *home) adopt(c *conn, provisional bool) {
	if c.identity == "" || c.identity == h.identity {
		return
	}
	if h.identity != "" {
		h.log.Warn("moving to another cluster", "broker", c.addr, "identity", c.identity, "previous", h.identity)
	}
	if c.identity == h.left {
		h.left, provisional = "", false
	} else if !h.provisional {
		h.left, h.returnUntil = h.identity, time.Time{}
		if !h.waitsLong {
			h.returnUntil = time.Now().Add(returnWithin)
		}
	}
	if h.identity, h.provisional = c.identity, provisional; provisional {
		h.log.Warn("too few addresses answer to confirm that this is the intended cluster",
			"broker", c.addr, "identity", c.identity)
	}
}

// expireReturn makes a move final once the time for a return has passed.
func (h *home) expireReturn() {
	if h.left != "" && !h.returnUntil.IsZero() && time.Now().After(h.returnUntil) {
		h.log.Warn("the move to another cluster is final; restart the program to undo it", "identity", h.identity, "previous", h.left)
		h.left, h.provisional = "", false
	}
}

// countLargestForeign returns the most nodes that one foreign cluster has had in a search.
func (h *home) countLargestForeign(s *search) (nodes int) {
	stating := map[any][]endpoint{}
	for _, e := range s.endpoints {
		if identity, _ := h.reported.Load(e); s.stateAt(e).isForeign() {
			stating[identity] = append(stating[identity], e)
			nodes = max(nodes, countNodes(stating[identity]))
		}
	}
	return nodes
}

// mayLeave reports whether a search that has failed shows that another cluster has replaced the link's own.
func (h *home) mayLeave(s *search) bool {
	h.waitsLong = false
	foreign, nodes := h.countLargestForeign(s), countNodes(s.endpoints)
	if foreign == 0 || nodes > 1 && s.count(dialState.isUnidentified) > 0 {
		h.replacedSince = time.Time{}
		return false
	}
	if h.replacedSince.IsZero() {
		h.replacedSince = time.Now()
	}
	switch {
	case s.link.resolver.hasFailures():
	case h.single && (s.stateAt(h.last).isForeign() || nodes == 1 && !slices.Contains(s.endpoints, h.last)):
		return true
	case h.single || 2*foreign >= nodes:
		return time.Since(h.replacedSince) >= leaveAfter
	}
	h.waitsLong = true
	return time.Since(h.replacedSince) >= leaveForMinorityAfter
}

// explainWait adds to the error of a search how to avoid the long wait, if mayLeave has called for it.
func (h *home) explainWait(err error) error {
	if !h.waitsLong {
		return err
	}
	return fmt.Errorf("%w; the client waits %.0f minutes for its own cluster; to move at once, restart the program with "+
		"only the addresses of the other cluster", err, leaveForMinorityAfter.Minutes())
}

// chooseCluster asks the other endpoints for their identities, adopts the cluster that most of them state, and returns a
// connection to it. It closes all other connections, which may include first.
func (l *link) chooseCluster(ctx context.Context, first *conn, endpoints []endpoint) *conn {
	answers, nodes := []*conn{first}, countNodes(endpoints)
	if nodes > 1 {
		answers = l.poll(ctx, first, endpoints)
	}
	slices.SortFunc(answers, func(a, b *conn) int {
		return slices.Index(endpoints, a.endpoint) - slices.Index(endpoints, b.endpoint)
	})
	chosen, votes := mostStated(answers)
	if i := slices.IndexFunc(answers, chosen.isRelayedTo); i >= 0 {
		chosen = answers[i]
	}
	for _, c := range answers {
		if c != chosen {
			_ = l.home.check(c, chosen.identity) // for its log line
			c.close()
		}
	}
	l.home.adopt(chosen, 2*votes < nodes)
	return chosen
}

// watchForHome checks the other addresses now and then while c may lead to the wrong cluster. It owns l.home until stop
// has returned.
func (l *link) watchForHome(c *conn) (stop func()) {
	ctx, cancel := context.WithCancel(l.ctx)
	var watching sync.WaitGroup
	watching.Go(func() {
		for wait := minRecheck; (l.home.provisional || l.home.left != "") && pause(ctx, wait); wait = min(2*wait, maxRecheck) {
			if l.reconsider(ctx, c) {
				c.fail(errors.New("leasemq: the intended cluster answers at another address"))
				return
			}
		}
	})
	return func() {
		cancel()
		watching.Wait()
	}
}

// reconsider adopts the cluster that the link has left, or one that overrules a provisional choice, if either answers.
func (l *link) reconsider(ctx context.Context, current *conn) (moved bool) {
	h, endpoints := &l.home, l.resolver.resolve(ctx)
	answers, nodes, before := l.poll(ctx, current, endpoints), countNodes(endpoints), h.identity
	for _, c := range answers[1:] {
		c.close()
	}
	h.expireReturn()
	most, votes := mostStated(answers)
	switch i := slices.IndexFunc(answers, func(c *conn) bool { return c.identity == h.left }); {
	case h.left != "" && i >= 0:
		h.adopt(answers[i], false)
	case most.identity == h.identity && 2*votes >= nodes:
		h.provisional = false
	case h.provisional && 2*votes > nodes:
		h.adopt(most, false)
	}
	return h.identity != before
}

// poll connects to all other endpoints at once, and returns first and the new connections. The less the missing answers
// could change the result, the sooner it returns.
func (l *link) poll(ctx context.Context, first *conn, endpoints []endpoint) []*conn {
	ctx, cancel := context.WithTimeout(ctx, l.searchLimit(ctx, electionTime))
	defer cancel()
	s := l.newSearch(without(endpoints, first.endpoint), "")
	results := make(chan *conn)
	for _, e := range s.endpoints {
		go func() {
			c, _ := s.openAt(ctx, e)
			results <- c
		}()
	}
	ticker := time.NewTicker(nextCandidateAfter)
	defer ticker.Stop()
	answers, nodes := []*conn{first}, countNodes(endpoints)
	for began, pending := time.Now(), len(s.endpoints); pending > 0; {
		select {
		case c := <-results:
			if pending--; c != nil {
				answers = append(answers, c)
			}
		case <-ticker.C:
			_, votes := mostStated(answers)
			mayBeElecting := 2*votes < nodes && votes <= s.count(dialState.isSilent)
			if 2*votes > nodes || time.Since(began) >= leaderSearchTime && !mayBeElecting {
				cancel()
			}
		}
	}
	return answers
}

// mostStated returns the first connection with the most frequent identity, and how many nodes have that identity.
func mostStated(answers []*conn) (first *conn, votes int) {
	stating := map[string][]endpoint{}
	for _, c := range answers {
		stating[c.identity] = append(stating[c.identity], c.endpoint)
	}
	for _, c := range answers {
		if n := countNodes(stating[c.identity]); n > votes {
			first, votes = c, n
		}
	}
	return first, votes
}
