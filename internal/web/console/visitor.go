package console

import (
	"net"
	"net/http"
	"strings"

	"github.com/leasemq/leasemq/internal/web/webport"
)

// asker describes the browser that sent r.
func asker(r *http.Request) Asker {
	host, _, err := net.SplitHostPort(r.RemoteAddr)
	if err != nil {
		host = r.RemoteAddr
	}
	who := "console, browser at " + host
	if others := r.Header.Values("X-Forwarded-For"); len(others) > 0 && !webport.CallerOf(r).Proxied {
		who += ", which says that it asks for " + strings.Join(others, ", ")
	}
	return Asker{Who: who, Addr: r.RemoteAddr}
}

// anonymousAsker is asker for a browser without a login. On a trusted network, the console acts in its place, because
// the broker would refuse a remote address.
func anonymousAsker(r *http.Request) Asker {
	a := asker(r)
	if webport.IsTrusted(r) {
		a.Addr = ""
	}
	return a
}
