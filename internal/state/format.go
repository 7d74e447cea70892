package state

import (
	"fmt"

	"github.com/leasemq/leasemq/codec"
)

// Format returns the format version that the members of a cluster have agreed on, or 0 if the log has no FORMAT record.
// It needs no lock.
func (st *State) Format() uint32 { return st.format.Load() }

func (st *State) setFormat(r *codec.Format) error {
	if r.Version > codec.NewestFormat {
		return fmt.Errorf("the cluster uses format version %d, but this leasemq knows versions up to %d: "+
			"start it with a newer release", r.Version, codec.NewestFormat)
	}
	st.format.Store(max(st.Format(), r.Version))
	return nil
}
