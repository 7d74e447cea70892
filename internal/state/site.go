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
	keys := map[string]sites.Value{}
	for _, x := range st.Leases.OwnLimits(st.Sessions.SitesGroup()) {
		keys[x.Key] = sites.Value{High: x.Running, Low: x.Starts}
	}
	return sites.FromKeys(keys)
}
