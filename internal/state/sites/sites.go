// Package sites defines what a broker or a cluster that has a standby must remember through restarts and elections.
//
// A site has a number, which each promotion raises. It serves clients until it has moved by plan (Facts.Final), or has
// heard a higher number (Facts.Successor). Both facts belong to the log, so they bind every copy of it.
// Only a promotion and the cancellation of a move remove them. Sites prove to each other that they belong together with
// the receipt key, which a drill replaces.
package sites

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// MaxStandbys bounds the number of standbys that a site remembers.
const MaxStandbys = 16

// FirstNumber is the number of a site that has replaced no other. It is the lowest one, because a backup from before the
// first standby must not outrank the later sites when it gets a standby again.
const FirstNumber = 1

// Grace is added to the timeout of the sessions that a promoted broker inherits, and of all sessions when a move is
// called off. Their workers need that time to find the site.
const Grace = 15 * time.Second

// The contents of journal.CutFile that tell the next leader where its data comes from.
const (
	Promoted      = "replaced\n"
	promotedBy010 = "promoted\n" // version 0.10 wrote this without --retire-source
	Restored      = "restored\n"
	// NewIdentity is a promotion to another cluster, which leaves the earlier sites of the original alone.
	NewIdentity = Promoted + "new identity\n"
)

// PromotedIn is Promoted with the epoch of the promotion, which becomes the number of the site. The epoch of the first
// start could outrank a return to the old data that has happened in between.
func PromotedIn(epoch uint32) string { return fmt.Sprintf("%s%d\n", Promoted, epoch) }

// ParsePromotion reports whether the contents of journal.CutFile come from a promotion. epoch is 0 if they have none.
func ParsePromotion(origin string) (epoch uint32, isPromoted bool) {
	rest, isPromoted := strings.CutPrefix(origin, Promoted)
	n, _ := strconv.ParseUint(strings.TrimSpace(rest), 10, 32)
	return uint32(n), isPromoted || origin == promotedBy010
}

// Facts are the state of a site.
type Facts struct {
	// Number is protocol.HelloAnswer.Site.
	Number uint32
	// Final is protocol.FollowLogAnswer.Final after a planned move, and otherwise 0.
	Final uint64
	// Successor is not 0 once a newer site is known. That site has at least this number.
	Successor uint32
	// Stop describes the request that has first set Successor.
	Stop Stop
	// Claim is the protocol.RetireSiteRequest.Claim of the promotion that has completed the move, or 0.
	Claim uint64
	// GraceEndMs is the lease clock at which the latest Grace ends.
	GraceEndMs int64
	// Standbys holds the progress of the standbys, by protocol.FollowLogRequest.Standby.
	Standbys map[uint64]Progress
	// Told holds the standbys that may have received Final.
	Told map[uint64]bool
	// Earlier holds the addresses of the sites that this data has come from, the oldest first.
	Earlier []protocol.SiteAddress
}

// Progress describes a standby.
type Progress struct {
	SeenMinute uint32 // of its latest request, by the delay clock
	Segment    uint32 // the number of the oldest segment that it may still ask for
}

// HasMoved reports whether the site refuses all changes.
func (f *Facts) HasMoved() bool { return f.Final != 0 || f.Successor != 0 }

// Resume makes the site serve clients from the lease clock nowMs on.
func (f *Facts) Resume(nowMs int64) {
	f.Final, f.Successor, f.Claim, f.Told, f.Stop = 0, 0, 0, nil, Stop{}
	f.GraceEndMs = nowMs + Grace.Milliseconds()
}

// Renumber gives the site at least the given number, and a higher one than any that it knows.
func (f *Facts) Renumber(least uint32) { f.Number = max(least, f.Number+1, f.Successor+1) }

// FromRecord returns the facts that a record stores.
func FromRecord(r *codec.Site) Facts {
	f := Facts{
		Number: r.Number, Final: r.Final, Successor: r.Successor, Claim: r.Claim, GraceEndMs: r.GraceEndMs,
		Standbys: map[uint64]Progress{}, Told: map[uint64]bool{},
	}
	for _, x := range r.Standbys {
		f.Standbys[x.ID] = Progress{x.SeenMinute, x.Segment}
	}
	for _, id := range r.Told {
		f.Told[id] = true
	}
	return f
}

// Record returns the record that stores f, apart from Stop and Earlier.
func (f *Facts) Record() *codec.Site {
	r := &codec.Site{
		Number: f.Number, Successor: f.Successor, Final: f.Final, Claim: f.Claim, GraceEndMs: f.GraceEndMs,
		Told: slices.Sorted(maps.Keys(f.Told)),
	}
	for _, id := range slices.Sorted(maps.Keys(f.Standbys)) {
		r.Standbys = append(r.Standbys, codec.SiteStandby{ID: id, SeenMinute: f.Standbys[id].SeenMinute, Segment: f.Standbys[id].Segment})
	}
	return r
}
