package backups

import (
	"crypto/hmac"

	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/internal/state/sites"
	"github.com/leasemq/leasemq/protocol"
)

// errReplaced refuses what makes no sense for a site that a promoted standby has replaced.
var errReplaced = request.Refusal(protocol.Invalid, 0, "a promoted standby has replaced the broker")

// Retire answers a RETIRE_SITE, which has a proof in place of a login.
func (sb *Standbys) Retire(o *request.Request, r *protocol.RetireSiteRequest) {
	if !hmac.Equal([]byte(r.Proof), []byte(sb.SiteProof(*r))) {
		o.Refuse(protocol.NotAllowed, 0, "the proof is not that of a copy of this broker's data")
		return
	}
	asked := *r
	o.Lookup(&sb.workers, func() (_ protocol.Body, err error) {
		sb.moving.Lock()
		defer sb.moving.Unlock()
		if asked.Site != 0 {
			err = sb.yieldTo(asked.Site)
		} else {
			err = sb.acceptClaim(asked.Final, asked.Claim)
		}
		f := sb.currentFacts()
		return &protocol.RetireSiteAnswer{Site: f.Number, Successor: f.Successor, Final: f.Final, Claim: f.Claim}, err
	})
}

// yieldTo makes this site refuse all changes, if the site with the given number is newer.
func (sb *Standbys) yieldTo(number uint32) error {
	if f := sb.currentFacts(); number <= max(f.Number, f.Successor) {
		return nil
	}
	return sb.handOver(func(f *sites.Facts) {
		f.Number = max(f.Number, 1) // clients accept a site without a number
		f.Successor = number
	})
}

// acceptClaim lets one promotion complete the move with the given final position. After that, only force calls the move
// off, and no other copy counts as complete.
func (sb *Standbys) acceptClaim(final, claim uint64) error {
	if f := sb.currentFacts(); claim == 0 || f.Final == 0 || f.Final != final || f.Successor != 0 {
		return nil
	}
	return sb.handOver(func(f *sites.Facts) { f.Successor, f.Claim = f.Number+1, claim })
}
