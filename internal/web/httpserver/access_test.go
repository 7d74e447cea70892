package httpserver

import (
	"crypto/tls"
	"crypto/x509"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/leasemq/internal/config/certificate"
	"github.com/leasemq/leasemq/internal/system/loginlimit"
)

// farListener makes all connections appear to come from another machine.
type farListener struct {
	net.Listener
	last atomic.Uint32 // last byte of that machine's address
}

type farConn struct {
	*net.TCPConn
	from net.Addr
}

func (c farConn) RemoteAddr() net.Addr { return c.from }

// SetReadDeadline ignores deadlines in the future, so that the server never closes a connection for its silence.
func (c farConn) SetReadDeadline(t time.Time) error {
	if t.After(time.Now()) {
		t = time.Time{}
	}
	return c.TCPConn.SetReadDeadline(t)
}

func (l *farListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return farConn{c.(*net.TCPConn), &net.TCPAddr{IP: net.IPv4(192, 0, 2, byte(l.last.Load())), Port: 4711}}, nil
}

// startTLS starts a server that speaks HTTPS with a certificate for 127.0.0.1.
func startTLS(t *testing.T, l net.Listener, o Options) (s *Server, visitor *http.Client) {
	t.Helper()
	authority, err := certificate.NewAuthority("test", time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	made, err := authority.Broker("test", []string{"127.0.0.1"}, time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	pair, err := tls.X509KeyPair(made.Certificate, made.Key)
	if err != nil {
		t.Fatal(err)
	}
	trusted := x509.NewCertPool()
	trusted.AppendCertsFromPEM(authority.PEM())
	o.Listener, o.TLS = l, &tls.Config{Certificates: []tls.Certificate{pair}}
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	s = Start(o)
	visitor = &http.Client{Timeout: patience, Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: trusted}}}
	t.Cleanup(func() {
		visitor.CloseIdleConnections()
		s.Close()
	})
	return s, visitor
}

func listen(t *testing.T) net.Listener {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// ask returns what a server answers to a request with a header.
func ask(t *testing.T, c *http.Client, url, name, value string) (*http.Response, string) {
	t.Helper()
	r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, url, nil)
	if err != nil {
		t.Fatal(err)
	}
	if name != "" && name != "Host" {
		r.Header.Set(name, value)
	} else if name == "Host" {
		r.Host = value
	}
	answer, err := c.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer answer.Body.Close()
	text, err := io.ReadAll(answer.Body)
	if err != nil {
		t.Fatal(err)
	}
	return answer, string(text)
}

// Remote clients see only the state, unless they have the token or Anywhere is set.
func TestWhatOtherMachinesAreTold(t *testing.T) {
	for name, x := range map[string]struct {
		o                     Options
		header                string
		metrics, groupMetrics int
		ready                 string
	}{
		"no token":     {Options{}, "", 403, 403, "read-only\n"},
		"wrong token":  {Options{MetricsToken: "t0ken"}, "Bearer token", 401, 401, "read-only\n"},
		"a token":      {Options{MetricsToken: "t0ken"}, "Bearer t0ken", 200, 200, "read-only\n"},
		"open for all": {Options{Anywhere: true}, "", 200, 200, "read-only: the disk of desk-1 is full\n"},
	} {
		l := listen(t)
		s, visitor := startTLS(t, &farListener{Listener: l}, x.o)
		s.Attach(&played{refused: "the disk of desk-1 is full"})
		at := "https://" + l.Addr().String()
		for path, want := range map[string]int{"/metrics": x.metrics, "/metrics/groups?group=g": x.groupMetrics, "/healthz": 200, "/readyz": 507} {
			r, text := ask(t, visitor, at+path, "Authorization", x.header)
			if r.StatusCode != want {
				t.Errorf("%s: %s answers %d, not %d: %s", name, path, r.StatusCode, want, text)
			}
			if path == "/readyz" && text != x.ready {
				t.Errorf("%s: %q, not %q", name, text, x.ready)
			}
			if hsts := r.Header.Get("Strict-Transport-Security"); hsts != "" {
				t.Errorf("other ports of the machine would need TLS, too: %s", hsts)
			}
		}
	}
}

// TestHostOverTLS: on the loopback a request for another host is refused, as without TLS.
func TestHostOverTLS(t *testing.T) {
	l := listen(t)
	_, visitor := startTLS(t, l, Options{})
	for host, want := range map[string]int{"localhost:1": 200, "evil.example": 403} {
		if r, text := ask(t, visitor, "https://"+l.Addr().String()+"/healthz", "Host", host); r.StatusCode != want {
			t.Errorf("%s: %d %s", host, r.StatusCode, text)
		}
	}
}

// A plain HTTP request of any length gets a response that says what to do.
func TestHTTPAtAPortWithTLS(t *testing.T) {
	l := listen(t)
	lines := make(lineWriter, 10)
	startTLS(t, l, Options{Logger: slog.New(slog.NewTextHandler(lines, nil))})
	for _, length := range []int{1, 600, 15_000, 200_000} {
		r, text := ask(t, &http.Client{Timeout: patience}, "http://"+l.Addr().String(), "Cookie", strings.Repeat("x", length))
		if r.StatusCode != http.StatusBadRequest || !strings.Contains(text, "https://") {
			t.Errorf("%d bytes: %d %q", length, r.StatusCode, text)
		}
	}
	select {
	case line := <-lines:
		if !strings.Contains(line, `level=INFO msg="a TLS handshake of the HTTP port failed" peer=127.0.0.1:`) || !strings.Contains(line, "HTTP without TLS") {
			t.Errorf("the log says: %s", line)
		}
	case <-time.After(patience):
		t.Error("the log says nothing")
	}
}

// lineWriter gets the lines of a log.
type lineWriter chan string

func (l lineWriter) Write(line []byte) (int, error) {
	l <- string(line)
	return len(line), nil
}

// The silent connections of one host cannot use up the slots of other hosts.
func TestConnectionsThatSayNothing(t *testing.T) {
	l := listen(t)
	far := &farListener{Listener: l}
	far.last.Store(7)
	_, visitor := startTLS(t, far, Options{})
	closed := make(chan error, mostConnectionsOfHost+1)
	for range mostConnectionsOfHost + 1 {
		c, err := net.Dial("tcp", l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		go func() {
			_, err := c.Read(make([]byte, 1))
			closed <- err
		}()
	}
	select {
	case <-closed:
	case <-time.After(patience):
		t.Error("one machine has more connections than it may")
	}
	far.last.Store(8)
	if r, text := ask(t, visitor, "https://"+l.Addr().String()+"/healthz", "", ""); r.StatusCode != http.StatusOK {
		t.Errorf("another machine gets %d %s", r.StatusCode, text)
	}
}

// crowdedListener first accepts silent connections. They are pipes, because both ends of that many sockets would exceed
// the usual limit of 1,024 open files.
type crowdedListener struct {
	net.Listener
	silent int
}

type loopbackPipe struct{ net.Conn }

func (loopbackPipe) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv6loopback} }

func (l *crowdedListener) Accept() (net.Conn, error) {
	if l.silent == 0 {
		return l.Listener.Accept()
	}
	l.silent--
	c, _ := net.Pipe()
	return loopbackPipe{c}, nil
}

func TestSilentConnectionsGiveWay(t *testing.T) {
	l := &crowdedListener{Listener: listen(t), silent: mostConnections}
	_, visitor := startTLS(t, l, Options{})
	if r, text := ask(t, visitor, "https://"+l.Addr().String()+"/healthz", "", ""); r.StatusCode != http.StatusOK {
		t.Errorf("got %d %s", r.StatusCode, text)
	}
}

func TestOpenScrapeConnectionSurvivesAGuesserAtItsAddress(t *testing.T) {
	l, limit := &farListener{Listener: listen(t)}, loginlimit.New(slog.New(slog.DiscardHandler))
	_, scraper := startTLS(t, l, Options{MetricsToken: "right", LoginLimit: limit})
	want := func(code int, header string) {
		t.Helper()
		if r, text := ask(t, scraper, "https://"+l.Addr().String()+"/metrics", "Authorization", header); r.StatusCode != code {
			t.Errorf("%q: got %d %.100s, want %d", header, r.StatusCode, text, code)
		}
	}
	want(http.StatusOK, "Bearer right")
	for range 2 { // as two wrong tokens do, but without an end
		limit.Begin(loginlimit.Caller{Addr: "192.0.2.0:1"})
	}
	want(http.StatusOK, "Bearer right")
	want(http.StatusUnauthorized, "")
	want(http.StatusTooManyRequests, "Bearer wrong")
	want(http.StatusTooManyRequests, "Bearer right") // an undeclared proxy may share the connection with the guesser
}
