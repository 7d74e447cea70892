package backups

import (
	"cmp"
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/internal/state/sites"
	"github.com/leasemq/leasemq/internal/storage/actionlog"
	"github.com/leasemq/leasemq/protocol"
)

var (
	// errReplaced refuses what makes no sense for a site that a promoted standby has replaced.
	errReplaced = request.Refusal(protocol.Invalid, 0, "a promoted standby has replaced the broker")
	errNoProof  = request.Refusal(protocol.NotAllowed, 0, "the proof is not that of a copy of this broker's data")
)

// Retire answers a RETIRE_SITE, which has a proof in place of a login.
func (sb *Standbys) Retire(o *request.Request, r *protocol.RetireSiteRequest) {
	if !sites.IsSameProof(r.Proof, sb.SiteProver().OfRetirement(*r)) {
		o.Refused(errNoProof)
		return
	}
	asked, action := *r, newStopAction(o, "")
	o.Lookup(&sb.workers, func() (_ protocol.Body, err error) {
		sb.moving.Lock()
		defer sb.moving.Unlock()
		if asked.Site != 0 {
			err = sb.yieldTo(asked.Site, action)
		} else {
			err = sb.acceptClaim(asked.Final, asked.Claim, action)
		}
		f := sb.currentFacts()
		return &protocol.RetireSiteAnswer{Site: f.Number, Successor: f.Successor, Final: f.Final, Claim: f.Claim}, err
	})
}

// Compare answers a COMPARE_SITES, which has a proof in place of a login.
func (sb *Standbys) Compare(o *request.Request, r *protocol.CompareSitesRequest) {
	if !sites.IsSameProof(r.Proof, sb.SiteProver().OfComparison(*r)) {
		o.Refused(errNoProof)
		return
	}
	number, earlier, action := r.Site, slices.Clone(r.Earlier), newStopAction(o, r.HeardAt)
	o.Lookup(&sb.workers, func() (protocol.Body, error) {
		sb.moving.Lock()
		defer sb.moving.Unlock()
		err := sb.yieldTo(number, action)
		if err == nil && len(earlier) > 0 {
			err = sb.storeAndEnforce(func(f *sites.Facts) { f.AddEarlier(earlier) })
		}
		f := sb.currentFacts()
		a := &protocol.CompareSitesAnswer{Site: f.Number, Successor: f.Successor}
		a.Proof = sb.SiteProver().OfAnswer(*a)
		return a, err
	})
}

// Forget answers a FORGET_SITE.
func (sb *Standbys) Forget(o *request.Request, r *protocol.ForgetSiteRequest) {
	addr := r.Addr
	o.Lookup(&sb.workers, func() (protocol.Body, error) {
		sb.moving.Lock()
		defer sb.moving.Unlock()
		if f := sb.currentFacts(); !f.ForgetEarlier(addr) {
			return nil, unknownAddress(addr, f.Earlier)
		}
		return nil, sb.storeAndEnforce(func(f *sites.Facts) { f.ForgetEarlier(addr) })
	})
}

func unknownAddress(addr string, earlier []protocol.SiteAddress) error {
	var known []string
	for _, x := range earlier {
		known = append(known, x.Addr)
	}
	return request.Refusal(protocol.Invalid, 0, fmt.Sprintf("%q is not the address of an earlier site; the broker knows %s",
		addr, cmp.Or(strings.Join(known, ", "), "none")))
}

// newStopAction returns the entry of the action log for the case that a request stops this site. Its address is heardAt,
// or else the client's host, because a client's port says nothing about its site.
func newStopAction(o *request.Request, heardAt string) actionlog.Entry {
	x := *o.Client.NewAction("site stop")
	host, _, _ := net.SplitHostPort(x.Address)
	x.Address = cmp.Or(heardAt, host, x.Address)
	return x
}

// yieldTo makes this site refuse all changes, if the site with the given number is newer.
func (sb *Standbys) yieldTo(number uint32, action actionlog.Entry) error {
	if f := sb.currentFacts(); number <= max(f.Number, f.Successor) {
		return nil
	}
	return sb.stopSite(action, func(f *sites.Facts) {
		f.Number = max(f.Number, sites.FirstNumber) // clients accept a site without a number
		f.Successor = number
	})
}

// acceptClaim lets one promotion complete the move with the given final position. After that, only force calls the move
// off, and no other copy counts as complete.
func (sb *Standbys) acceptClaim(final, claim uint64, action actionlog.Entry) error {
	if f := sb.currentFacts(); claim == 0 || f.Final == 0 || f.Final != final || f.Successor != 0 {
		return nil
	}
	return sb.stopSite(action, func(f *sites.Facts) { f.Successor, f.Claim = f.Number+1, claim })
}

// stopSite stores the successor that setSuccessor gives the facts. It records only the first such request as the one
// that has stopped the site, so requests without a login cannot fill the action log. The caller holds moving.
func (sb *Standbys) stopSite(action actionlog.Entry, setSuccessor func(*sites.Facts)) error {
	if sb.replaced.Load() {
		return sb.handOver(setSuccessor)
	}
	action.Time, action.Result = sb.Clock.Wall(), actionlog.Done
	action.Details = "a newer site has replaced this one; to stop that site and serve here again, run: " + sites.ServeAgainCommand
	err := sb.handOver(func(f *sites.Facts) {
		f.Stop = sites.Stop{By: action.Address, AtMs: uint64(max(action.Time.UnixMilli(), 0))}
		setSuccessor(f)
	})
	if err == nil {
		sb.NoteWhenStable(action)
	}
	return err
}
