package server

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"

	"github.com/leasemq/leasemq/netserver"
)

const (
	// StopTime bounds a graceful shutdown, regardless of the clients, provided that the disk keeps up.
	StopTime = 10 * time.Second
	// DrainTime is the part of StopTime for sending pending answers. The rest is for broker.Engine.Close.
	DrainTime = 5 * time.Second
	// failTime is how long a broker may spend sending answers after its store has failed.
	failTime = time.Second
)

// store and front are the parts of the engine and of the network server that serve uses.
type store interface {
	Failed() <-chan struct{}
	Err() error
	Close() error
}

type front interface {
	Shutdown(ctx context.Context) error
	Done() <-chan struct{}
	Err() error
}

// serve waits until ctx ends or the engine or the server fails, and then stops the broker. It returns nil after a
// graceful shutdown that ctx requested.
func serve(ctx context.Context, engine store, server front, logger *slog.Logger) error {
	select {
	case <-ctx.Done():
		return shutDownGracefully(engine, server, logger)
	case <-engine.Failed():
		return shutDownAfterFailure(engine, server)
	case <-server.Done():
		if engine.Err() != nil || errors.Is(server.Err(), netserver.ErrVoid) {
			return errors.Join(engine.Err(), server.Err()) // the engine's failure may have stopped the server
		}
		return errors.Join(server.Err(), shutDownGracefully(engine, server, logger))
	}
}

// shutDownGracefully gives the server DrainTime to send pending answers. It then closes the engine, which flushes the
// log and marks it as cleanly closed.
func shutDownGracefully(engine store, server front, logger *slog.Logger) error {
	logger.Info("stopping")
	notifySystemd(daemon.SdNotifyStopping, logger)
	drained := make(chan error, 1)
	go func() {
		ctx, cancel := context.WithTimeout(context.Background(), DrainTime)
		defer cancel()
		drained <- server.Shutdown(ctx)
	}()
	select {
	case err := <-drained:
		if err != nil {
			logger.Warn("some clients did not take their last answers in time", "waited", DrainTime)
		}
	case <-engine.Failed():
		return shutDownAfterFailure(engine, server)
	}
	if err := engine.Close(); err != nil {
		return errors.Join(engine.Err(), fmt.Errorf("the broker stopped, but not cleanly: %w", err))
	}
	return nil
}

// shutDownAfterFailure stops a broker whose store has failed. The state in memory is invalid, so nothing more is
// written to disk. The server has failTime to tell clients that the outcome of their requests is unknown.
func shutDownAfterFailure(engine store, server front) error {
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		ctx, cancel := context.WithTimeout(context.Background(), failTime)
		defer cancel()
		server.Shutdown(ctx)
	}()
	select {
	case <-ended:
	case <-time.After(2 * failTime): // a hung event loop must not keep the process alive
	}
	return engine.Err()
}
