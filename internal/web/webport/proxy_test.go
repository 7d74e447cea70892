package webport

import (
	"net/http"
	"testing"
)

func TestOnlyTrustedProxiesReportAnAddress(t *testing.T) {
	proxies, err := ParseProxies("127.0.0.1, 10.0.0.0/24")
	if err != nil {
		t.Fatal(err)
	}
	for _, x := range []struct{ peer, header, want string }{
		{"192.0.2.7:1", "127.0.0.1", "192.0.2.7:1"},
		{"127.0.0.1:1", "192.0.2.7", "192.0.2.7:0"},
		{"127.0.0.1:1", "127.0.0.1, 192.0.2.7, 10.0.0.5", "192.0.2.7:0"},
		{"127.0.0.1:1", "[2001:db8::1]:443", "[2001:db8::1]:0"},
		{"127.0.0.1:1", "unknown", "0.0.0.0:0"},
		{"10.0.0.5:1", "127.0.0.1", "10.0.0.5:0"},
		{"127.0.0.1:1", "127.0.0.1", "0.0.0.0:0"},
	} {
		proxies.Resolve(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			if r.RemoteAddr != x.want {
				t.Errorf("%s reports %q: got %s, want %s", x.peer, x.header, r.RemoteAddr, x.want)
			}
		})).ServeHTTP(nil, &http.Request{RemoteAddr: x.peer, Header: http.Header{"X-Forwarded-For": {x.header}}})
	}
}

// By default, nginx and HAProxy add no header, and the caller chooses Host.
func TestEveryRequestFromATrustedProxyIsRemote(t *testing.T) {
	proxies, _ := ParseProxies("127.0.0.2")
	for peer, wantRemote := range map[string]bool{"127.0.0.2:1": true, "127.0.0.1:1": false} {
		isRemote := !wantRemote
		proxies.Resolve(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			isRemote = IsRemote(r)
		})).ServeHTTP(nil, &http.Request{RemoteAddr: peer, Host: "localhost"})
		if isRemote != wantRemote {
			t.Errorf("a request from %s counts as remote: %v", peer, isRemote)
		}
	}
}

func TestARequestThroughALocalProxyIsRemote(t *testing.T) {
	for _, x := range []struct {
		host, header string
		isRemote     bool
	}{
		{"localhost:7652", "Accept", false},
		{"[::1]:7652", "Accept", false},
		{"mq.example", "Accept", true},
		{"127.0.0.1:7652", "X-Forwarded-For", true},
		{"127.0.0.1:7652", "X-Forwarded-Proto", true},
		{"127.0.0.1:7652", "X-Real-IP", true},
		{"127.0.0.1:7652", "Forwarded", true},
		{"127.0.0.1:7652", "Via", true},
	} {
		r := &http.Request{RemoteAddr: "127.0.0.1:1", Host: x.host, Header: http.Header{}}
		r.Header.Set(x.header, "127.0.0.1")
		var resolved *http.Request
		Proxies(nil).Resolve(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { resolved = r })).ServeHTTP(nil, r)
		if resolved == nil {
			t.Fatalf("%s with %s: the handler has not run", x.host, x.header)
		}
		// The proxy is not trusted, so its clients share the larger limit on logins.
		if IsRemote(resolved) != x.isRemote || CallerOf(resolved).Proxied {
			t.Errorf("%s with %s: the caller is %+v", x.host, x.header, CallerOf(resolved))
		}
	}
}
