package server

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"syscall"
	"time"
)

const (
	// LockWait is how long a starting broker waits for a killed predecessor to release its lock and ports.
	LockWait = 2 * time.Second
	// listenRetry is the pause between two attempts to listen on a port that is in use.
	listenRetry = 100 * time.Millisecond
)

// checkPorts refuses two ports with one address.
func (f *Config) checkPorts(refuse func(setting string, why error)) {
	taken := map[string]string{}
	for _, x := range []struct{ name, addr string }{
		{"listen", f.Listen}, {"tls-listen", f.TLS.Listen}, {"http", f.HTTP}, {"api", f.API},
		{"console", f.Console}, {"profile", f.Profiles}, {f.Cluster.listenSetting(), f.Cluster.peerAddr()},
	} {
		if x.addr == "" || strings.HasSuffix(x.addr, ":0") {
			continue
		}
		if other := taken[x.addr]; other != "" {
			refuse(x.name, fmt.Errorf("--%s and --%s are both %s, and each needs a port of its own", other, x.name, x.addr))
		}
		taken[x.addr] = x.name
	}
}

// awaitFreePorts calls awaitFreePort for each address that is not empty.
func awaitFreePorts(ctx context.Context, addrs ...string) error {
	for _, addr := range addrs {
		if addr == "" {
			continue
		}
		if err := awaitFreePort(ctx, addr); err != nil {
			return err
		}
	}
	return nil
}

// describePorts formats the broker's addresses for the log. One of them may be nil.
func describePorts(plain, secured net.Addr) string {
	switch {
	case secured == nil:
		return plain.String()
	case plain == nil:
		return secured.String() + " with TLS"
	default:
		return plain.String() + " and, with TLS, on " + secured.String()
	}
}

// awaitFreePort checks that the broker can listen on addr, before the broker creates any files. It waits up to LockWait
// for a killed predecessor to release the port.
func awaitFreePort(ctx context.Context, addr string) error {
	l, err := listenWhenFree(ctx, addr)
	if err != nil {
		return err
	}
	return l.Close()
}

// listenWhenFree listens on addr. If the address is in use, it retries for up to LockWait.
func listenWhenFree(ctx context.Context, addr string) (net.Listener, error) {
	for began := time.Now(); ; {
		l, err := net.Listen("tcp", addr)
		if err == nil {
			return l, nil
		}
		if !errors.Is(err, syscall.EADDRINUSE) || time.Since(began) > LockWait {
			return nil, ListenError(addr, err)
		}
		select {
		case <-time.After(listenRetry):
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}

// ListenError explains why listening on addr has failed with err.
func ListenError(addr string, err error) error {
	if errors.Is(err, syscall.EADDRINUSE) {
		return fmt.Errorf("%s is in use by another process, perhaps by a broker that runs already: %w", addr, err)
	}
	return fmt.Errorf("cannot listen on %s: %w", addr, err)
}
