package webport

import (
	"net/http"
	"net/http/httptest"
	"testing"
)

// The total number of connections is limited, and a closed connection frees its slot.
func TestLimitOfConnections(t *testing.T) {
	const mostConnections = 5
	l := Limit(nil, Limits{Total: mostConnections}, nil)
	loopback, far := hostOf("127.0.0.1:1"), hostOf("[::ffff:192.0.2.7]:1")
	for i := range mostConnections {
		if !l.acquire(loopback) {
			t.Fatalf("%d are too many", i)
		}
	}
	if l.acquire(far) || l.acquire(loopback) {
		t.Error("there are too many")
	}
	l.release(loopback, false)
	if !l.acquire(far) {
		t.Error("there is room")
	}
	l.release(far, false)
	for range mostConnections - 1 {
		l.release(loopback, false)
	}
	if l.all != 0 || len(l.byHost) != 0 {
		t.Errorf("%d, %v are left", l.all, l.byHost)
	}
}

// No header makes a remote client count as local.
func TestVisitorIsNotMadeUp(t *testing.T) {
	r := httptest.NewRequest(http.MethodGet, "/", nil)
	r.Header.Set("X-Forwarded-For", "127.0.0.1")
	for addr, want := range map[string]bool{"192.0.2.7:1": true, "[2001:db8::1]:1": true, "127.0.0.1:1": false, "[::1]:1": false, "[::ffff:127.0.0.1]:1": false} {
		if r.RemoteAddr = addr; IsRemote(r) != want {
			t.Errorf("%s: %v", addr, !want)
		}
	}
}
