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

// access says who may read what. The console asks for users itself.
type access struct {
	token    atomic.Pointer[string] // for metrics; empty: this machine needs none
	anywhere bool                   // nor do others
}

// metrics answers only those who may read them.
func (a *access) metrics(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		token := *a.token.Load()
		if token == "" {
			if !a.anywhere && isElsewhere(r) {
				sayText(w, http.StatusForbidden, "other machines need a token for metrics, and the broker has none: it needs the setting metrics-token-file")
				return
			}
			next.ServeHTTP(w, r)
			return
		}
		scheme, named, _ := strings.Cut(r.Header.Get("Authorization"), " ")
		want := sha256.Sum256([]byte(token))
		got := sha256.Sum256([]byte(strings.TrimSpace(named))) // of one length, whatever was named
		if !strings.EqualFold(scheme, "Bearer") || subtle.ConstantTimeCompare(got[:], want[:]) != 1 {
			w.Header().Set("WWW-Authenticate", "Bearer")
			sayText(w, http.StatusUnauthorized, "metrics need a token: Authorization: Bearer TOKEN")
			return
		}
		next.ServeHTTP(w, r)
	})
}

// reasons tells whether who asks for the state of the broker may know why it is so.
func (a *access) reasons(r *http.Request) bool { return a.anywhere || !isElsewhere(r) }

// isElsewhere tells whether a request comes from another machine. A proxy on this one counts as this one.
func isElsewhere(r *http.Request) bool { return !hostOf(r.RemoteAddr).IsLoopback() }

// hostOf is the address in HOST:PORT.
func hostOf(addr string) netip.Addr {
	x, _ := netip.ParseAddrPort(addr)
	return x.Addr().Unmap()
}

// checkHost refuses requests for another host where the server listens on the loopback: a page of another site may have
// its name point here, to have the user's browser read what it may not. Elsewhere there is no console without TLS, and with
// it browsers compare the name with the certificate. proxied are the host names that a reverse proxy may pass on.
func checkHost(addr net.Addr, next http.Handler, proxied ...string) http.Handler {
	if tcp, ok := addr.(*net.TCPAddr); !ok || !tcp.IP.IsLoopback() {
		return next
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		host := hostName(r.Host)
		isProxied := slices.ContainsFunc(proxied, func(x string) bool { return strings.EqualFold(hostName(x), host) })
		if !isLoopback(host) && !isProxied {
			sayText(w, http.StatusForbidden, "the request is for another host than this machine: "+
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

// CheckAddr refuses an address that others than this machine reach: whoever reaches the port may read all that it
// tells.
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
