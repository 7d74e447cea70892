package console

import (
	"net"
	"net/http"
	"net/netip"
	"strings"

	"github.com/leasemq/leasemq/internal/system/webport"
)

// isRemote reports whether a request may come from another machine, which includes one whose address cannot be parsed.
// A request through a local proxy counts as local, unless the broker trusts that proxy.
func isRemote(r *http.Request) bool {
	addr, err := netip.ParseAddrPort(r.RemoteAddr)
	return err != nil || !addr.Addr().Unmap().IsLoopback()
}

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
