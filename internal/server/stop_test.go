package server

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"testing"
	"testing/synctest"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/netserver"
)

// brokenStore is an engine that has failed, hungFront a network with a loop that hangs.
type brokenStore struct{ failed chan struct{} }

func (s brokenStore) Failed() <-chan struct{} { return s.failed }
func (s brokenStore) Close() error            { panic("a store that failed must not be written to") }
func (s brokenStore) Err() error {
	return fmt.Errorf("%w: fdatasync: input/output error", broker.ErrStoreFailed)
}

type hungFront struct{ done, release chan struct{} }

func (f hungFront) Shutdown(context.Context) error { <-f.release; return nil }
func (f hungFront) Done() <-chan struct{}          { return f.done }
func (f hungFront) Err() error                     { return netserver.ErrEnded }

func TestFailedStoreEndsTheBroker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		logger := slog.New(slog.NewTextHandler(io.Discard, nil))
		s := brokenStore{make(chan struct{})}
		close(s.failed)
		f := hungFront{release: make(chan struct{})}
		defer close(f.release)
		if err := serve(context.Background(), s, f, logger); !errors.Is(err, broker.ErrStoreFailed) {
			t.Errorf("serve returned %v", err)
		}
		stopping, stop := context.WithCancel(context.Background())
		stop()
		if err := serve(stopping, s, f, logger); !errors.Is(err, broker.ErrStoreFailed) {
			t.Errorf("while stopping, serve returned %v", err)
		}
		if err := shutDownGracefully(s, f, logger); !errors.Is(err, broker.ErrStoreFailed) { // serve takes this way only by chance
			t.Errorf("shutDownGracefully returned %v", err)
		}
	})
}

func TestNetworkThatEndsByItselfEndsTheBroker(t *testing.T) {
	t.Parallel()
	f := hungFront{done: make(chan struct{})}
	close(f.done)
	if err := serve(context.Background(), brokenStore{}, f, slog.Default()); !errors.Is(err, broker.ErrStoreFailed) {
		t.Errorf("serve returned %v", err)
	}
}

// wellStore is a store that nothing is wrong with.
type wellStore struct{ closed *bool }

func (s wellStore) Failed() <-chan struct{} { return nil }
func (s wellStore) Err() error              { return nil }
func (s wellStore) Close() error            { *s.closed = true; return nil }

type deadFront struct{ hungFront }

func (deadFront) Shutdown(context.Context) error { return nil }

// A broker that ends because of the network does not say that the store failed, and stops its store in order.
func TestEndOfTheNetworkIsNoFailureOfTheStore(t *testing.T) {
	t.Parallel()
	f := deadFront{hungFront{done: make(chan struct{})}}
	close(f.done)
	closed := false
	err := serve(context.Background(), wellStore{&closed}, f, slog.New(slog.DiscardHandler))
	if errors.Is(err, broker.ErrStoreFailed) || errors.Is(err, netserver.ErrVoid) || !errors.Is(err, netserver.ErrEnded) || !closed {
		t.Errorf("serve returned %v; the store was closed: %t", err, closed)
	}
}
