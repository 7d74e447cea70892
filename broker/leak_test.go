package broker

import (
	"testing"

	"go.uber.org/goleak"
)

// An engine that ends leaves no goroutine behind, which would keep all of its memory.
func TestNothingOutlivesAnEngine(t *testing.T) {
	before := goleak.IgnoreCurrent()
	for name, end := range map[string]func(e *Engine){
		"Abort": (*Engine).Abort,
		"Close": func(e *Engine) {
			if err := e.Close(); err != nil {
				t.Error(err)
			}
		},
	} {
		r := newRig(t, nil)
		r.dial().sendBodies("jobs", "x")
		r.commit()
		end(r.e)
		r.e = nil
		if err := goleak.Find(before); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}
