package state

import (
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/sites"
)

func (st *State) setSite(r *codec.Site) {
	own := *r
	own.Standbys, own.Told = slices.Clone(r.Standbys), slices.Clone(r.Told)
	st.site = &own
}

func (st *State) setOtherSites(r *codec.OtherSites) {
	var own sites.Facts // r points into the log
	own.ApplyOthers(r)
	st.otherSites = own.OthersRecord()
}

// otherSitesRowBytes returns the size of that row in a snapshot.
func (st *State) otherSitesRowBytes() int64 {
	if st.otherSites == nil {
		return 0
	}
	return codec.RowBytes(st.otherSites)
}

// Site returns a copy of the facts of the site.
func (st *State) Site() sites.Facts {
	f := st.ownSite()
	if st.otherSites != nil {
		f.ApplyOthers(st.otherSites)
	}
	return f
}

// ownSite returns the facts of the newest SITE record. The first one overrides the keys of format 13.
func (st *State) ownSite() sites.Facts {
	if st.site != nil {
		return sites.FromRecord(st.site)
	}
	keys := map[string]sites.Value{}
	for _, x := range st.Leases.Keys.OwnLimits(st.Sessions.SitesGroup()) {
		keys[x.Key] = sites.Value{High: x.Running, Low: x.Starts}
	}
	return sites.FromKeys(keys)
}
