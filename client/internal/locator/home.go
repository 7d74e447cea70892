package locator

import (
	"errors"
	"fmt"
	"log/slog"
	"maps"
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
// python/src/leasemq/_sender/identity.py has the same rules. The scenarios in testdata check both.

const (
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

// foreignError is the error of an address at which the broker of another cluster answers.
type foreignError struct{ stated, wanted string }

func (e *foreignError) Error() string {
	return fmt.Sprintf("it belongs to another cluster (%s instead of %s)", e.stated, e.wanted)
}

func isForeign(err error) bool {
	_, ok := errors.AsType[*foreignError](err)
	return ok
}

// errFormerSite marks an address at which a broker answers that its standby has replaced.
var errFormerSite = errors.New("a promoted standby has replaced it; " +
	"if its address is right, see \"Return to the old data\" in docs/standby.md")

// SameCluster compares two identities. The empty one matches any.
func SameCluster(a, b string) bool { return a == "" || b == "" || a == b }

// home is what a client knows of its cluster. Concurrent attempts to connect may call check, but no other method.
type home struct {
	log           *slog.Logger
	identity      string        // empty until a broker has stated one
	provisional   bool          // fewer than half of the addresses have stated it, so a majority can still overrule it
	left          string        // the identity that the client has had to leave, and to which it returns if it can
	returnUntil   time.Time     // when the client forgets left; zero for never
	last          Endpoint      // of the latest connection
	lastOpenTime  time.Duration // how long that connection took
	single        bool          // that connection was to a single broker
	replacedSince time.Time     // since when every search has found the cluster replaced, or zero
	waitsLong     bool          // the latest search calls for leaveForMinorityAfter
	reported      sync.Map      // the foreign identity or former site that was last logged for each endpoint
	sites         sync.Map      // the highest site number that the client has used, by identity
}

// check returns an error, and logs it once, if the broker at e states an identity other than want, or a former site.
func (h *home) check(e Endpoint, b Broker, want string) error {
	if b.Site != 0 && b.Site < h.newestSite(b.Identity) {
		if before, _ := h.reported.Swap(e, b.Site); before != b.Site {
			h.log.Warn("ignoring a broker that a promoted standby has replaced", "broker", e.String())
		}
		return fmt.Errorf("leasemq: broker at %s: %w", e, errFormerSite)
	}
	if SameCluster(b.Identity, want) {
		h.reported.Delete(e)
		return nil
	}
	if before, _ := h.reported.Swap(e, b.Identity); before != b.Identity {
		h.log.Warn("ignoring a broker of another cluster",
			"broker", e.String(), "identity", b.Identity, "expected", want)
	}
	return fmt.Errorf("leasemq: broker at %s: %w", e, &foreignError{b.Identity, want})
}

// join records that the client uses a.
func (h *home) join(a *answer) {
	h.last, h.lastOpenTime, h.single, h.replacedSince = a.endpoint, a.openTime, a.Role == Single, time.Time{}
	if a.Site > h.newestSite(a.Identity) {
		h.sites.Store(a.Identity, a.Site)
	}
}

// isDoubtful reports whether the client may still give up its cluster for one that answers at another address.
func (h *home) isDoubtful() bool { return h.provisional || h.left != "" }

// isLeft reports whether a leads to the cluster to which the client returns if it can.
func (h *home) isLeft(a *answer) bool { return h.left != "" && a.Identity == h.left }

func (h *home) newestSite(identity string) uint32 {
	stored, _ := h.sites.Load(identity)
	site, _ := stored.(uint32)
	return site
}

// adopt makes the cluster of a the client's own.
func (h *home) adopt(a *answer, provisional bool) {
	if a.Identity == "" || a.Identity == h.identity {
		return
	}
	if h.identity != "" {
		h.log.Warn("moving to another cluster",
			"broker", a.endpoint.String(), "identity", a.Identity, "previous", h.identity)
	}
	if a.Identity == h.left {
		h.left, provisional = "", false
	} else if !h.provisional {
		h.left, h.returnUntil = h.identity, time.Time{}
		if !h.waitsLong {
			h.returnUntil = time.Now().Add(returnWithin)
		}
	}
	if h.identity, h.provisional = a.Identity, provisional; provisional {
		h.log.Warn("too few addresses answer to confirm that this is the intended cluster",
			"broker", a.endpoint.String(), "identity", a.Identity)
	}
}

// expireReturn makes a move final once the time for a return has passed.
func (h *home) expireReturn() {
	if h.left != "" && !h.returnUntil.IsZero() && time.Now().After(h.returnUntil) {
		h.log.Warn("the move to another cluster is final; restart the program to undo it",
			"identity", h.identity, "previous", h.left)
		h.left, h.provisional = "", false
	}
}

// mayLeave reports whether a search that has failed shows that the client must give up its cluster for another
// one.
func (h *home) mayLeave(s *search, dnsFails bool) bool {
	h.waitsLong = false
	clusters, nodes := s.foreignClusters(), countNodes(s.endpoints)
	foreign := slices.Max(append(slices.Collect(maps.Values(clusters)), 0))
	if h.left != "" && clusters[h.left] > 0 || h.provisional && 2*foreign > nodes { // as in Locator.reconsider
		return true
	}
	if foreign == 0 || nodes > 1 && s.count(dialState.isUnidentified) > 0 {
		h.replacedSince = time.Time{}
		return false
	}
	if h.replacedSince.IsZero() {
		h.replacedSince = time.Now()
	}
	switch {
	case dnsFails:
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
