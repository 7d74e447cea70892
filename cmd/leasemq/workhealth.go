package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/webport"
	"github.com/leasemq/leasemq/internal/work"
)

const (
	maxProbeConnections = 64
	probeTimeout        = 10 * time.Second
	outageRedialEvery   = time.Second
)

// serveWorkHealth serves the probes of a worker until stop is called.
func (a *app) serveWorkHealth(addr string, health *work.Health) (stop func() error, err error) {
	listener, err := net.Listen("tcp", addr)
	if err != nil {
		return nil, fmt.Errorf("--health %s: %w", addr, err)
	}
	connections := webport.Limit(listener, webport.Limits{Total: maxProbeConnections}, a.clientLog)
	server := &http.Server{
		Handler: health.Handler(), ErrorLog: webport.ErrorLog(a.clientLog), ConnState: connections.Track,
		ReadTimeout: probeTimeout, WriteTimeout: probeTimeout, MaxHeaderBytes: 16 << 10,
	}
	go server.Serve(connections)
	a.clientLog.Info("serving /healthz and /readyz", "address", listener.Addr().String())
	return server.Close, nil
}

// dialThroughOutage connects to the broker, however long it is unreachable. It returns an error that waiting cannot fix,
// such as a refused login, or the error of ctx.
func (a *app) dialThroughOutage(ctx context.Context) (*client.Client, error) {
	for {
		c, err := a.dial(ctx)
		if err == nil || ctx.Err() == nil && !isOutage(err) {
			return c, err
		}
		if ctx.Err() == nil {
			a.clientLog.Warn("waiting for the broker", "error", err)
		}
		select {
		case <-time.After(outageRedialEvery):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// isOutage reports whether a failed connection may succeed later with the same settings.
func isOutage(err error) bool {
	if _, insecure := errors.AsType[*client.TLSError](err); insecure {
		return false
	}
	_, network := errors.AsType[*net.OpError](err)
	return network || mayBeStarting(err) || errors.Is(err, context.DeadlineExceeded) || errors.Is(err, os.ErrDeadlineExceeded)
}
