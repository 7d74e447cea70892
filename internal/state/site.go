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

// Site returns a copy of the facts of the site. The first SITE record overrides the keys of format 13.
func (st *State) Site() sites.Facts {
	if st.site != nil {
		return sites.FromRecord(st.site)
	}
	return sites.FromKeys(st.SiteKeys())
}

// SiteKeys returns the keys in which format 13 stores the facts of the site.
func (st *State) SiteKeys() map[string]sites.Value {
	keys := map[string]sites.Value{}
	for _, x := range st.Leases.OwnLimits(st.Sessions.SitesGroup()) {
		keys[x.Key] = sites.Value{High: x.Running, Low: x.PerSecond}
	}
	return keys
}
