package client_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"log/slog"
	"net"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/config/certificate"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/netserver"
	"github.com/leasemq/leasemq/protocol"
)

// secured is a broker with both ports.
type secured struct {
	t         *testing.T
	engine    *broker.Engine
	server    *netserver.Server
	authority *certificate.Authority
	files     certificate.Files
}

func startSecured(t *testing.T, hosts []string, valid time.Duration, wantsClients bool) *secured {
	t.Helper()
	s := &secured{t: t}
	var err error
	if s.authority, err = certificate.NewAuthority("test", time.Hour); err != nil {
		t.Fatal(err)
	}
	pair, err := s.authority.Broker("broker", hosts, valid)
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	s.files = certificate.Files{Certificate: filepath.Join(dir, "crt"), Key: filepath.Join(dir, "key")}
	if wantsClients {
		s.files.ClientCA = filepath.Join(dir, "ca")
	}
	for name, content := range map[string][]byte{"crt": pair.Certificate, "key": pair.Key, "ca": s.authority.PEM()} {
		if err := os.WriteFile(filepath.Join(dir, name), content, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	s.engine, err = broker.Open(broker.Options{
		Dir: filepath.Join(dir, "data"), IO: mmaplog.IOStaged, Fsync: mmaplog.SyncNever, SegmentBytes: 32 << 20,
		Logger: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		t.Fatal(err)
	}
	s.listen("127.0.0.1:0")
	t.Cleanup(func() {
		s.server.Close()
		if err := s.engine.Close(); err != nil {
			t.Error(err)
		}
	})
	return s
}

func (s *secured) listen(addr string) {
	s.t.Helper()
	store, err := certificate.Open(s.files, slog.New(slog.DiscardHandler))
	if err != nil {
		s.t.Fatal(err)
	}
	s.server, err = netserver.Listen(netserver.Options{
		Listen: "127.0.0.1:0", TLSListen: addr, TLS: store.Config(), Logger: slog.New(slog.DiscardHandler),
		NewHandler: func(wake func()) netserver.Handler { return s.engine.NewLoop(wake) },
	})
	if err != nil {
		s.t.Fatal(err)
	}
}

// trusting is the configuration of a client that trusts the authority, and shows a certificate of its own if by is one.
func (s *secured) trusting(by *certificate.Authority) *tls.Config {
	s.t.Helper()
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	config.RootCAs.AppendCertsFromPEM(s.authority.PEM())
	if by == nil {
		return config
	}
	pair, err := by.Client("worker", time.Hour)
	if err != nil {
		s.t.Fatal(err)
	}
	own, err := tls.X509KeyPair(pair.Certificate, pair.Key)
	if err != nil {
		s.t.Fatal(err)
	}
	config.Certificates = []tls.Certificate{own}
	return config
}

var quiet = slog.New(slog.DiscardHandler)

// Messages of all sizes pass over TLS in both directions, and the client reconnects with TLS.
func TestMessagesOverTLS(t *testing.T) {
	s := startSecured(t, []string{"127.0.0.1"}, time.Hour, true)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	addr := s.server.TLSAddr().String()
	c, err := client.Dial(ctx, addr, client.Options{TLS: s.trusting(s.authority), Logger: quiet})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if err := c.CreateTopicWith(ctx, "t", client.TopicOptions{Queues: 1}); err != nil {
		t.Fatal(err)
	}
	p := c.Producer(client.ProducerOptions{})
	sizes := []int{1, 100, 5_000, 70_000, 3 << 20, 10}
	for i, n := range sizes {
		if i == len(sizes)/2 {
			s.server.Close()
			s.listen(addr)
		}
		if _, err := p.Send(ctx, &client.Message{Topic: "t", Body: bytes.Repeat([]byte{byte(i)}, n)}); err != nil {
			t.Fatalf("%d bytes: %v", n, err)
		}
	}
	if n := s.server.Stats().TLSConnections; n != 1 {
		t.Errorf("%d connections with TLS", n)
	}
	session, err := c.Register(ctx, "g", client.RegisterOptions{Create: true})
	if err != nil {
		t.Fatal(err)
	}
	for got := 0; got < len(sizes); {
		batch, err := session.Pop(ctx, client.PopOptions{Topic: "t", Max: 10})
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range batch.Deliveries {
			body, err := m.Body()
			if err != nil || !bytes.Equal(body, bytes.Repeat([]byte{byte(got)}, sizes[got])) {
				t.Fatalf("message %d has %d bytes, %v", got, len(body), err)
			}
			got++
		}
	}
}

// A TLS failure returns its cause and a fix at once, even if Dial was asked to wait for the broker.
func TestWhatIsWrongWithTLS(t *testing.T) {
	stranger, err := certificate.NewAuthority("stranger", time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	good, local := time.Hour, []string{"127.0.0.1"}
	for _, x := range []struct {
		name    string
		hosts   []string
		valid   time.Duration
		clients bool
		dial    func(s *secured) (addr string, config *tls.Config)
		want    string
	}{
		{"no TLS at the port with it", local, good, false, func(s *secured) (string, *tls.Config) {
			return s.server.TLSAddr().String(), nil
		}, "this port speaks TLS, and the client does not"},
		{"TLS at the port without it", local, good, false, func(s *secured) (string, *tls.Config) {
			return s.server.Addr().String(), s.trusting(nil)
		}, "the port does not use TLS"},
		{"an unknown authority", local, good, false, func(s *secured) (string, *tls.Config) {
			return s.server.TLSAddr().String(), &tls.Config{}
		}, "is signed by an untrusted authority"},
		{"another name", []string{"broker.example"}, good, false, func(s *secured) (string, *tls.Config) {
			return s.server.TLSAddr().String(), s.trusting(nil)
		}, "is for other names"},
		{"an expired certificate", local, -time.Hour, false, func(s *secured) (string, *tls.Config) {
			return s.server.TLSAddr().String(), s.trusting(nil)
		}, "is not valid at this time"},
		{"no client certificate", local, good, true, func(s *secured) (string, *tls.Config) {
			return s.server.TLSAddr().String(), s.trusting(nil)
		}, "the broker requires a client certificate"},
		{"a client certificate of a stranger", local, good, true, func(s *secured) (string, *tls.Config) {
			return s.server.TLSAddr().String(), s.trusting(stranger)
		}, "the broker does not accept the client's certificate"},
	} {
		t.Run(x.name, func(t *testing.T) {
			s := startSecured(t, x.hosts, x.valid, x.clients)
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			addr, config := x.dial(s)
			c, err := client.Dial(ctx, addr, client.Options{TLS: config, DialFor: -1, Logger: quiet})
			if err == nil {
				c.Close()
				t.Fatal("it connects")
			}
			var insecure *client.TLSError
			if ctx.Err() != nil || !strings.Contains(err.Error(), x.want) || errors.As(err, &insecure) != (config != nil) {
				t.Errorf("got %v, want %q at once", err, x.want)
			}
			t.Log(err)
		})
	}
}

// ServerName stands for the name of the address.
func TestAnotherServerName(t *testing.T) {
	s := startSecured(t, []string{"broker.example"}, time.Hour, false)
	config := s.trusting(nil)
	config.ServerName = "broker.example"
	c, err := client.Dial(t.Context(), s.server.TLSAddr().String(), client.Options{TLS: config, Logger: quiet})
	if err != nil {
		t.Fatal(err)
	}
	c.Close()
}

// TestLoginByCertificate: the certificate of a client names its user, and has that user's rights and no others.
func TestLoginByCertificate(t *testing.T) {
	s := startSecured(t, []string{"127.0.0.1"}, time.Hour, true)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	dial := func(addr string, o client.Options) (*client.Client, error) {
		o.Logger = quiet
		c, err := client.Dial(ctx, addr, o)
		if err == nil {
			t.Cleanup(func() { c.Close() })
		}
		return c, err
	}
	plain, secure := s.server.Addr().String(), s.server.TLSAddr().String()
	first, err := dial(plain, client.Options{Login: client.NoLogin})
	if err != nil {
		t.Fatal(err)
	}
	if err := admin.AddUser(ctx, first, "root", "r00t", nil); err != nil {
		t.Fatal(err)
	}
	if _, err := dial(secure, client.Options{TLS: s.trusting(s.authority)}); !errors.Is(err, client.ErrLoginFailed) || !strings.Contains(err.Error(), "common name") {
		t.Errorf("a certificate of nobody: %v", err)
	}
	root, err := dial(plain, client.Options{Login: client.LoginAs("root", "r00t")})
	if err != nil {
		t.Fatal(err)
	}
	if err := admin.AddUser(ctx, root, "worker", "not used", nil, admin.UserRight{Actions: protocol.MayManage, Of: protocol.NamesOfTopics, Pattern: "orders"}); err != nil {
		t.Fatal(err)
	}
	worker, err := dial(secure, client.Options{TLS: s.trusting(s.authority)})
	if err != nil {
		t.Fatal(err)
	}
	if err := worker.CreateTopicWith(ctx, "orders", client.TopicOptions{Queues: 8}); err != nil {
		t.Error(err)
	}
	if err := worker.CreateTopicWith(ctx, "other", client.TopicOptions{Queues: 8}); !errors.Is(err, client.ErrNotAllowed) {
		t.Errorf("beyond its rights: %v", err)
	}
}

func TestDialNeverPrintsAPassword(t *testing.T) {
	for _, addr := range []string{
		"ada:secret@localhost:1", "ada:secret@localhost", "ada:secret@localhost:1,localhost:2", "ada:secret,secret@localhost:1",
		"ada:secret secret@secret@localhost:1", "http://ada:secret@localhost:1", "leasemq:/ada:secret@localhost:1",
	} {
		dialer := func(_ context.Context, got string) (net.Conn, error) {
			if got != addr {
				t.Errorf("the dialer got %q, want %q", got, addr)
			}
			return nil, &net.AddrError{Err: "unknown", Addr: got}
		}
		for _, o := range []client.Options{{}, {ConnectInBackground: true}, {Dialer: dialer}} {
			_, err := client.Dial(t.Context(), addr, o)
			if _, ok := errors.AsType[*net.AddrError](err); !ok || strings.Contains(err.Error(), "secret") {
				t.Errorf("%s: got %v, want a *net.AddrError without the password", addr, err)
			}
		}
	}
}

func TestDialSaysThatItMetHTTP(t *testing.T) {
	server := httptest.NewServer(nil) // it has no timeouts, so it answers only a whole line
	defer server.Close()
	_, err := client.Dial(t.Context(), server.Listener.Addr().String(), client.Options{ClientInfo: "test"})
	if err == nil || !strings.Contains(err.Error(), "answers in HTTP") {
		t.Errorf("got %v", err)
	}
}
