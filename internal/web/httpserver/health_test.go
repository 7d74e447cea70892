package httpserver

import (
	"errors"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/protocol"
)

// played is a fake Broker whose state the test sets.
type played struct {
	err      error
	draining bool
	refused  string
	withheld time.Duration
}

func (p *played) Err() error                                               { return p.err }
func (p *played) Draining() bool                                           { return p.draining }
func (p *played) Withholds() time.Duration                                 { return p.withheld }
func (p *played) SendsRefused() string                                     { return p.refused }
func (p *played) Stats() []protocol.Stat                                   { return []protocol.Stat{{Name: "topics", Value: 3}} }
func (p *played) Distributions() []broker.Distribution                     { return nil }
func (p *played) AllGroups() broker.GroupFigures                           { return broker.GroupFigures{} }
func (p *played) Groups() []string                                         { return []string{"g"} }
func (p *played) EachGroup([]string, func(*broker.GroupFigures) bool)      {}
func (p *played) MeasureGroups([]string, func(*broker.GroupMeasures) bool) {}
func (p *played) OldestLeases() map[string]time.Duration                   { return nil }

// The status code and the text report the broker's state, even while no broker is attached.
func TestStates(t *testing.T) {
	s, url := start(t)
	for _, x := range []struct {
		name                   string
		change                 func()
		health, ready, exclude int
		says, state            string
		asked                  bool // whether the broker's metrics are present
	}{
		{"recovering", func() {}, 200, 503, 503, "recovering: ", "recovering", false},
		{"ready", func() { s.Attach(&played{}) }, 200, 200, 200, "ready", "ready", true},
		{"disk", func() { s.Attach(&played{refused: "no disk space for messages"}) }, 200, 507, 200, "read-only: no disk space", "read_only", true},
		{"to be stopped", func() { s.Attach(&played{withheld: time.Minute, refused: "x"}) }, 200, 503, 200, "draining: no messages are given out", "draining", true},
		{"draining", func() { s.Attach(&played{draining: true, refused: "x"}) }, 200, 503, 503, "draining: ", "draining", true},
		{"failed", func() { s.Attach(&played{err: errors.New("disk is gone"), draining: true}) }, 503, 503, 503, "failed: disk is gone", "failed", false},
		{"stopped", s.Detach, 200, 503, 503, "draining: ", "draining", false},
	} {
		x.change()
		for path, want := range map[string]int{"/healthz": x.health, "/readyz": x.ready, "/readyz?exclude=disk": x.exclude} {
			if code, text := get(t, url+path); code != want || !strings.HasPrefix(text, x.says) {
				t.Errorf("%s: %s answers %d %q, want %d %q", x.name, path, code, text, want, x.says)
			}
		}
		code, text := get(t, url+"/metrics")
		got := parse(t, text)
		if code != http.StatusOK || value(t, got, "leasemq_state", x.state) != 1 || (got["leasemq_topics"] != nil) != x.asked {
			t.Errorf("%s: metrics are %d %s", x.name, code, text)
		}
		if code, _ := get(t, url+"/metrics/groups?group=g"); (code == http.StatusOK) != x.asked {
			t.Errorf("%s: metrics of a group are %d", x.name, code)
		}
	}
	for path, want := range map[string]int{"/readyz?exclude=log": 400, "/nothing": 404, "/": 200, "/metrics/": 404} {
		if code, _ := get(t, url+path); code != want {
			t.Errorf("%s answers %d, not %d", path, code, want)
		}
	}
	r, err := http.Post(url+"/metrics", "text/plain", strings.NewReader("x"))
	if err != nil {
		t.Fatal(err)
	}
	r.Body.Close()
	if r.StatusCode != http.StatusMethodNotAllowed {
		t.Errorf("POST answers %d", r.StatusCode)
	}
}

// A request for a foreign host name, as after DNS rebinding, is refused.
func TestPageOfAnotherSite(t *testing.T) {
	yes := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusOK) })
	loopback, open := &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)}, &net.TCPAddr{IP: net.IPv4zero}
	for host, want := range map[string]int{
		"localhost": 200, "LocalHost:7651": 200, "127.0.0.1:7651": 200, "127.0.0.2": 200, "[::1]:7651": 200, "[::1]": 200,
		"a.example": 403, "a.example:7651": 403, "localhost.a.example": 403, "127.0.0.1.a.example:7651": 403, "": 403, "0.0.0.0": 403,
	} {
		for addr, want := range map[net.Addr]int{loopback: want, open: 200} {
			r, w := httptest.NewRequest("GET", "/metrics", nil), httptest.NewRecorder()
			r.Host = host
			if checkHost(addr, yes).ServeHTTP(w, r); w.Code != want {
				t.Errorf("host %q at %v: %d, not %d", host, addr, w.Code, want)
			}
		}
	}
}

func TestCheckAddr(t *testing.T) {
	for _, addr := range []string{"127.0.0.1:0", "127.0.0.1:7651", "[::1]:7651", "localhost:7651", "127.9.9.9:1"} {
		if err := CheckAddr(within(t), addr); err != nil {
			t.Errorf("%s: %v", addr, err)
		}
	}
	for _, addr := range []string{"", ":7651", "0.0.0.0:7651", "[::]:7651", "127.0.0.1"} {
		if CheckAddr(within(t), addr) == nil {
			t.Errorf("%q is taken", addr)
		}
	}
}

// Metrics require the token, and health checks do not.
func TestMetricsToken(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := Start(Options{Listener: l, Logger: slog.New(slog.DiscardHandler), MetricsToken: "s3cret"})
	defer s.Close()
	s.Attach(&telling{})
	for _, path := range []string{"/metrics", "/metrics/groups?group=g", "/healthz"} {
		for named, want := range map[string]int{
			"": 401, "s3cret": 401, "Basic s3cret": 401, "Bearer": 401, "Bearer s3cre": 401, "Bearer s3cret2": 401, "Bearer s3cret": 200, "bearer  s3cret": 200,
		} {
			if path == "/healthz" {
				want = 200
			}
			r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+l.Addr().String()+path, nil)
			if err != nil {
				t.Fatal(err)
			}
			if named != "" {
				r.Header.Set("Authorization", named)
			}
			a, err := http.DefaultClient.Do(r)
			if err != nil {
				t.Fatal(err)
			}
			a.Body.Close()
			if a.StatusCode != want {
				t.Errorf("%s with %q: %d, want %d", path, named, a.StatusCode, want)
			}
		}
	}
}

// The health checks of HAProxy name no host by default. A browser always names one.
func TestHealthChecksNeedNoHost(t *testing.T) {
	yes := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusOK) })
	for path, want := range map[string]int{"/healthz": 200, "/readyz?exclude=disk": 200, "/metrics": 403, "/": 403} {
		for host, want := range map[string]int{"": want, "a.example": 403} {
			r, w := httptest.NewRequest("GET", path, nil), httptest.NewRecorder()
			r.Host = host
			checkHost(&net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)}, yes).ServeHTTP(w, r)
			if w.Code != want {
				t.Errorf("%s for host %q: %d, not %d", path, host, w.Code, want)
			}
		}
	}
}
