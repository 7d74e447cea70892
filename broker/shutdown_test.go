package broker

import (
	"errors"
	"testing"

	"github.com/leasemq/leasemq/mmaplog"
)

// A deferred Close may follow an explicit Abort or Close.
func TestCloseOfAStoppedEngine(t *testing.T) {
	for name, stop := range map[string]func(*Engine){"Abort": (*Engine).Abort, "Close": func(e *Engine) { e.Close() }} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, nil)
			r.dial().sendBodies("jobs", "a")
			e := r.e
			r.e = nil
			if err := e.Log().Sync(); err != nil { // Close appends its last record only to a flushed log
				t.Fatal(err)
			}
			stop(e)
			if err := e.Close(); !errors.Is(err, mmaplog.ErrClosed) {
				t.Errorf("Close returned %v, want ErrClosed", err)
			}
			e.Abort()
			r.open()
			if clean := r.e.Log().Recovery().CleanStop; clean != (name == "Close") {
				t.Errorf("the log ends with a clean stop: %t", clean)
			}
		})
	}
}
