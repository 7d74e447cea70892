package httpserver

import (
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strings"
	"sync/atomic"

	"github.com/leasemq/leasemq/internal/system/loginlimit"
	"github.com/leasemq/leasemq/internal/web/webport"
)

// access decides who may read the metrics and the reasons for a state. The console does its own authentication.
type access struct {
	token    atomic.Pointer[string] // the bearer token for metrics; if empty, local clients need none
	anywhere bool                   // other machines are treated like local clients
	guesses  *loginlimit.Limit
}

type provenKey struct{}

// withProven gives a connection the means to remember that it has presented the right token.
func withProven(ctx context.Context, _ net.Conn) context.Context {
	return context.WithValue(ctx, provenKey{}, new(loginlimit.Proven))
}

// admitsToken counts a token against the limit on guesses. A direct connection is exempt while its token is right.
func (a *access) admitsToken(r *http.Request, right bool) bool {
	caller := webport.CallerOf(r)
	var proven *loginlimit.Proven
	if !caller.Proxied {
		proven, _ = r.Context().Value(provenKey{}).(*loginlimit.Proven)
	}
	if !proven.Exempts(caller.User, right) && !a.guesses.TryToken(caller, right) {
		return false
	}
	if right {
		proven.Add(caller.User)
	}
	return true
}

// metrics wraps next with the access check for metrics.
func (a *access) metrics(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		token := *a.token.Load()
		if token == "" {
			if !a.anywhere && webport.IsRemote(r) {
				writeText(w, http.StatusForbidden, "other machines need a token for metrics, and the broker has none: "+
					"it needs the setting metrics-token-file. On its own machine, ask for localhost without a proxy, "+
					"from an address that the setting trusted-proxy does not name")
				return
			}
			next.ServeHTTP(w, r)
			return
		}
		scheme, named, _ := strings.Cut(r.Header.Get("Authorization"), " ")
		want := sha256.Sum256([]byte(token))
		got := sha256.Sum256([]byte(strings.TrimSpace(named))) // hashing hides the token's length from timing
		isGuess, right := strings.EqualFold(scheme, "Bearer"), subtle.ConstantTimeCompare(got[:], want[:]) == 1
		switch {
		case isGuess && !a.admitsToken(r, right):
			w.Header().Set("Retry-After", "1")
			writeText(w, http.StatusTooManyRequests,
				"too many requests from this address had a wrong token or password, so this one was not checked: try again in a second")
		case isGuess && right:
			next.ServeHTTP(w, r)
		default:
			w.Header().Set("WWW-Authenticate", "Bearer")
			writeText(w, http.StatusUnauthorized, "metrics need a token: Authorization: Bearer TOKEN")
		}
	})
}

// maySeeReasons reports whether the client may learn why the broker is in its state.
func (a *access) maySeeReasons(r *http.Request) bool { return a.anywhere || !webport.IsRemote(r) }

// checkHost refuses requests for a foreign host name; see webport.AllowsHost. A health check may name no host, as those
// of HAProxy do by default. It then counts as remote.
func checkHost(addr net.Addr, next http.Handler, proxied ...string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		isBareCheck := r.Host == "" && (r.URL.Path == "/healthz" || r.URL.Path == "/readyz")
		if !isBareCheck && !webport.AllowsHost(addr, r.Host, proxied) {
			writeText(w, http.StatusForbidden, webport.WrongHost)
			return
		}
		next.ServeHTTP(w, r)
	})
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
