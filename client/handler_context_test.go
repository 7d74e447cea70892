package client

import (
	"context"
	"errors"
	"testing"
	"time"
)

// A handler's context behaves like one of package context, whenever it is asked for the first time.
func TestWorkContext(t *testing.T) {
	type key struct{}
	cause := errors.New("the cause")
	for _, asked := range []bool{true, false} { // before it ends, or only afterwards
		c := &workContext{values: context.WithValue(t.Context(), key{}, "value")}
		var child context.Context
		var done <-chan struct{}
		ended := make(chan struct{})
		look := func() {
			var stop context.CancelFunc
			child, stop = context.WithCancel(c)
			t.Cleanup(stop)
			done = c.Done()
			context.AfterFunc(c, func() { close(ended) })
		}
		if c.Err() != nil {
			t.Errorf("ended: %v", c.Err())
		}
		if asked {
			look()
			if c.Value(key{}) != "value" || context.Cause(c) != nil || child.Err() != nil {
				t.Errorf("value %v, cause %v, child %v", c.Value(key{}), context.Cause(c), child.Err())
			}
		}
		c.cancel(cause)
		c.cancel(errors.New("another"))
		if !asked {
			look()
		}
		for _, signal := range []<-chan struct{}{done, child.Done(), ended} {
			select {
			case <-signal:
			case <-time.After(time.Minute):
				t.Fatal("it did not end")
			}
		}
		if c.Err() != context.Canceled || context.Cause(c) != cause || context.Cause(child) != cause || c.why() != cause {
			t.Errorf("error %v, cause %v, of a child %v", c.Err(), context.Cause(c), context.Cause(child))
		}
	}
}

// Contexts that end unused share their state, which a later use of one of them must not change.
func TestContextThatEndedUnusedKeepsItsOwnValues(t *testing.T) {
	type key struct{}
	for _, value := range []string{"first", "second"} {
		c := &workContext{values: context.WithValue(t.Context(), key{}, value)}
		c.endCall()
		c.cancel(errors.New("too late"))
		if c.Err() != context.Canceled || context.Cause(c) != context.Canceled || c.Value(key{}) != value {
			t.Errorf("the %s context has the error %v, the cause %v and the value %v", value, c.Err(), context.Cause(c), c.Value(key{}))
		}
		select {
		case <-c.Done():
		default:
			t.Errorf("the %s context is not done", value)
		}
	}
}
