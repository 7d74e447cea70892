package httpserver

import (
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
)

// access decides who may read the metrics and the reasons for a state. The console does its own authentication.
type access struct {
	token    atomic.Pointer[string] // the bearer token for metrics; if empty, local clients need none
	anywhere bool                   // other machines are treated like local clients
}

// metrics wraps next with the access check for metrics.
func (a *access) metrics(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		token := *a.token.Load()
		if token == "" {
			if !a.anywhere && isRemote(r) {
				writeText(w, http.StatusForbidden, "other machines need a token for metrics, and the broker has none: it needs the setting metrics-token-file")
				return
			}
			next.ServeHTTP(w, r)
			return
		}
		scheme, named, _ := strings.Cut(r.Header.Get("Authorization"), " ")
		want := sha256.Sum256([]byte(token))
		got := sha256.Sum256([]byte(strings.TrimSpace(named))) // hashing hides the token's length from timing
		if !strings.EqualFold(scheme, "Bearer") || subtle.ConstantTimeCompare(got[:], want[:]) != 1 {
			w.Header().Set("WWW-Authenticate", "Bearer")
			writeText(w, http.StatusUnauthorized, "metrics need a token: Authorization: Bearer TOKEN")
			return
		}
		next.ServeHTTP(w, r)
	})
}

// maySeeReasons reports whether the client may learn why the broker is in its state.
func (a *access) maySeeReasons(r *http.Request) bool { return a.anywhere || !isRemote(r) }

// isRemote reports whether a request comes from another machine. A request through a local proxy counts as local.
func isRemote(r *http.Request) bool { return !hostOf(r.RemoteAddr).IsLoopback() }

// hostOf returns the IP address in HOST:PORT, or the zero address if it cannot be parsed.
func hostOf(addr string) netip.Addr {
	x, _ := netip.ParseAddrPort(addr)
	return x.Addr().Unmap()
}

// checkHost protects a server on the loopback against DNS rebinding, in which another site points its name at the
// loopback to read through the user's browser. It refuses requests whose Host is neither the loopback nor one of the
// names in proxied, which a reverse proxy may pass on.
//
// A server on another address needs no such check. It serves the console only over TLS, where browsers compare the name
// with the certificate.
func checkHost(addr net.Addr, next http.Handler, proxied ...string) http.Handler {
	if tcp, ok := addr.(*net.TCPAddr); !ok || !tcp.IP.IsLoopback() {
		return next
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		host := hostName(r.Host)
		isProxied := slices.ContainsFunc(proxied, func(x string) bool { return strings.EqualFold(hostName(x), host) })
		if !isLoopback(host) && !isProxied {
			writeText(w, http.StatusForbidden, "the request is for another host than this machine: "+
				"ask for localhost or 127.0.0.1. Behind a reverse proxy, add the host name to the broker's setting http-host")
			return
		}
		next.ServeHTTP(w, r)
	})
}

// hostName returns HOST or HOST:PORT without the port, and without the brackets of an IPv6 address.
func hostName(host string) string {
	if name, _, err := net.SplitHostPort(host); err == nil {
		return name
	}
	return strings.Trim(host, "[]")
}

// isLoopback reports whether a host name is that of this machine's loopback.
func isLoopback(host string) bool {
	if strings.EqualFold(host, "localhost") {
		return true
	}
	ip, err := netip.ParseAddr(host)
	return err == nil && ip.Unmap().IsLoopback()
}

// CheckAddr returns an error unless the host in addr resolves only to loopback addresses. Callers use it to keep a port
// without TLS or authentication away from other machines.
func CheckAddr(ctx context.Context, addr string) error {
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		return err
	}
	if host == "" {
		return errors.New("that is every address of this machine")
	}
	ips, err := net.DefaultResolver.LookupIPAddr(ctx, host)
	if err != nil {
		return err
	}
	for _, ip := range ips {
		if !ip.IP.IsLoopback() {
			return fmt.Errorf("%s is not an address of the loopback", ip.IP)
		}
	}
	return nil
}
