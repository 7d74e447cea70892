package state

import (
	"fmt"

	"github.com/leasemq/leasemq/codec"
)

// Format returns the version of the newest FORMAT record, or 0 if the log has none. It needs no lock.
func (st *State) Format() uint32 { return st.format.Load() }

func (st *State) setFormat(r *codec.Format) error {
	if r.Version > codec.NewestFormat {
		return fmt.Errorf("the log has format version %d, but this leasemq knows versions up to %d: "+
			"start it with a newer release", r.Version, codec.NewestFormat)
	}
	st.format.Store(max(st.Format(), r.Version))
	st.Leases.Format = st.Format()
	return nil
}
