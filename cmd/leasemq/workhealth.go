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
)

const (
	maxProbeConnections = 64
	probeTimeout        = 10 * time.Second
	outageRedialEvery   = time.Second
)

func checkHealthAddr(addr string) error {
	if _, _, err := net.SplitHostPort(addr); addr != "" && err != nil {
		return fmt.Errorf("--health %s: the address must be HOST:PORT or :PORT", addr)
	}
	return nil
}

// serveHealth serves the port of the flag --health until stop is called. paths names the handler's paths for the log.
func (a *app) serveHealth(addr string, handler http.Handler, paths string) (stop func() error, err error) {
	listener, err := net.Listen("tcp", addr)
	if err != nil {
		return nil, fmt.Errorf("--health %s: %w", addr, err)
	}
	connections := webport.Limit(listener, webport.Limits{Total: maxProbeConnections}, a.clientLog)
	server := &http.Server{
		Handler: handler, ErrorLog: webport.ErrorLog(a.clientLog), ConnState: connections.Track,
		ReadTimeout: probeTimeout, WriteTimeout: probeTimeout, MaxHeaderBytes: 16 << 10,
	}
	go server.Serve(connections)
	a.clientLog.Info("serving "+paths, "address", listener.Addr().String())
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
