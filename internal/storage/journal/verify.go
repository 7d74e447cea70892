package journal

import (
	"fmt"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/snapshot"
)

// verification holds the extra state with which tests check the journal. It is used only if Options.Verify is set.
type verification struct {
	shadow       *state.State // a second state, to which records are applied as in a replay
	held         heldView
	snapshotting bool // the state is frozen for a snapshot
}

// applyToShadow applies a record to the shadow state, if there is one.
func (tx *Tx) applyToShadow(h *codec.Header, assigned, payload []byte) {
	if tx.shadow == nil {
		return
	}
	tx.j.log.Publish()
	header := *h // Apply would move the callers' headers to the heap, even without a shadow
	if err := tx.shadow.Apply(&header, assigned, payload); err != nil {
		panic(err)
	}
	if tx.j.o.Observe != nil {
		tx.j.o.Observe(tx.j.log.Appended(), tx.shadow.Hash)
	}
}

// Check recomputes the state's counters and links. With Options.Verify, it also compares the state with the results of
// a replay and of loading a snapshot.
func (tx *Tx) Check() error {
	if err := tx.State.Audit(); err != nil {
		return err
	}
	if tx.shadow != nil {
		if live, shadow := tx.State.Hash(), tx.shadow.Hash(); live != shadow {
			return fmt.Errorf("the state has hash %x, but a replay gives %x", live, shadow)
		}
	}
	if tx.j.o.Verify && !tx.snapshotting {
		return tx.checkView()
	}
	return nil
}

// heldView is a frozen view of the state, with the values that it must still have at the next Check. Holding the view
// between checks makes every change in between exercise copy-on-write.
type heldView struct {
	view            *state.View
	hash            state.Hash
	epoch           uint32
	leaseMs, wallMs int64
	rowBytes        int64 // State.RowBytes when the view was taken
}

// checkView loads the view from the previous Check, as recovery would load a snapshot, and compares the result with the
// state at that time. It then takes a new view and replaces the shadow state with one loaded from it. Later checks thus
// verify that a snapshot plus the following records give the same state as the records alone.
func (tx *Tx) checkView() error {
	if h := tx.held; h.view != nil {
		st, err := tx.loadView(&h)
		if err != nil {
			return fmt.Errorf("the frozen state cannot be loaded: %w", err)
		}
		if got := st.Hash(); got != h.hash {
			return fmt.Errorf("the state had hash %x, but loading its view gives %x", h.hash, got)
		}
		if err := st.Audit(); err != nil {
			return fmt.Errorf("the state loaded from a view: %w", err)
		}
	}
	tx.dropView()
	hash := tx.State.Hash()
	tx.held = heldView{tx.State.Freeze(), hash, tx.State.Epoch, tx.State.LeaseMs, tx.State.WallMs, tx.State.RowBytes()}
	if tx.shadow == nil {
		return nil
	}
	st, err := tx.loadView(&tx.held)
	if err != nil {
		return fmt.Errorf("the state cannot be loaded: %w", err)
	}
	tx.shadow = st
	return nil
}

// dropView releases the view that checkView holds. The state supports only one view at a time.
func (tx *Tx) dropView() {
	if tx.held.view != nil {
		tx.State.Thaw()
		tx.held = heldView{}
	}
}

// loadView builds a new state from the rows of a view.
func (tx *Tx) loadView(h *heldView) (*state.State, error) {
	st := tx.j.newState()
	l := st.Load(h.epoch, h.leaseMs, h.wallMs)
	bytes, last := int64(0), codec.RowKind(0)
	err := h.view.Rows(func(kind codec.RowKind, row []byte) error {
		if bytes += 2 + int64(len(row)); kind != last {
			bytes, last = bytes+codec.RowBlockBytes, kind
		}
		return l.Row(kind, row)
	})
	if err != nil {
		return nil, err
	}
	if most := snapshot.MostBytes(h.rowBytes); bytes > most {
		return nil, fmt.Errorf("the snapshot has %d bytes, more than its upper bound of %d", bytes, most)
	}
	return st, l.Finish()
}
