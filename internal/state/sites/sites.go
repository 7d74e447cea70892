// Package sites defines what a broker or a cluster that has a standby must remember through restarts and elections: the
// number of its site, its standbys, and a planned move.
//
// These facts are stored as the key limits of one group, which clients cannot see. They need no record type of their
// own. docs/reference/file-formats.md describes the keys.
package sites

import (
	"strconv"
	"strings"
)

// Group names the group.
const Group = "leasemq.internal.sites"

// The contents of journal.CutFile that tell the next leader where its data comes from.
const (
	Promoted = "promoted\n"
	Replaced = "replaced\n" // a promotion after which clients must refuse the old site
	Restored = "restored\n"
)

// Value is the pair of numbers that a key has.
type Value struct{ High, Low uint32 }

// Facts are the decoded keys of Group.
type Facts struct {
	// Site is protocol.HelloAnswer.Site.
	Site uint32
	// Final is protocol.FollowLogAnswer.Final after a move, and otherwise 0. Place names the broker or cluster that has
	// moved. The standby copies both, but is another place.
	Final uint64
	Place string
	// Standbys holds the progress of the standbys, by protocol.FollowLogRequest.Standby.
	Standbys map[uint64]Progress
	// Told holds the standbys that may have received Final.
	Told map[uint64]bool
}

// Progress describes a standby.
type Progress struct {
	SeenMinute uint32 // of its latest request, by the delay clock
	Segment    uint32 // the number of the oldest segment that it may still ask for
}

const siteKey, movedKey, standbyKey, toldKey = "site", "moved", "standby", "told"

// Decode returns the facts that keys store. It skips keys that it does not know.
func Decode(keys map[string]Value) Facts {
	f := Facts{Standbys: map[uint64]Progress{}, Told: map[uint64]bool{}}
	for key, v := range keys {
		kind, name, _ := strings.Cut(key, " ")
		id, _ := strconv.ParseUint(name, 16, 64)
		switch kind {
		case siteKey:
			f.Site = v.Low
		case movedKey:
			f.Place, f.Final = name, uint64(v.High)<<32|uint64(v.Low)
		case standbyKey:
			f.Standbys[id] = Progress{v.High, v.Low}
		case toldKey:
			f.Told[id] = true
		}
	}
	return f
}

// Encode returns the keys that store f.
func (f *Facts) Encode() map[string]Value {
	keys := map[string]Value{}
	if f.Site != 0 {
		keys[siteKey] = Value{Low: f.Site}
	}
	if f.Final != 0 {
		keys[movedKey+" "+f.Place] = Value{uint32(f.Final >> 32), uint32(f.Final)}
	}
	for id, p := range f.Standbys {
		keys[standbyKey+" "+strconv.FormatUint(id, 16)] = Value{p.SeenMinute, p.Segment}
	}
	for id := range f.Told {
		keys[toldKey+" "+strconv.FormatUint(id, 16)] = Value{}
	}
	return keys
}
