package client_test

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/loginlimit"
	"github.com/leasemq/leasemq/internal/testing/logtest"
	"github.com/leasemq/leasemq/internal/testing/testwait"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/netserver"
)

// The test uses sockets, because the broker does not limit connections from its own process.
func TestClientWaitsOutTheLimitOnWrongPasswords(t *testing.T) {
	t.Parallel()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	discard := slog.New(slog.DiscardHandler)
	limit := loginlimit.New(discard)
	e, err := broker.Open(broker.Options{
		Dir: t.TempDir(), IO: mmaplog.IOStaged, Fsync: mmaplog.SyncNever, SegmentBytes: 1 << 20, LoginLimit: limit,
	})
	must(err)
	defer e.Close()
	server, err := netserver.Listen(netserver.Options{
		Listen: "127.0.0.1:0", Logger: discard, NewHandler: func(wake func()) netserver.Handler { return e.NewLoop(wake) },
	})
	must(err)
	defer server.Close()

	var lines logtest.Buffer
	addr, login, dialed := server.Addr().String(), client.LoginAs("root", rootPassword), make(chan net.Conn, 100)
	c, err := client.Dial(t.Context(), addr, client.Options{
		Login: login, Logger: slog.New(slog.NewTextHandler(&lines, nil)),
		OnLoginRefused: func(err error) { t.Errorf("the refusal is reported as a wrong password: %v", err) },
		Dialer: func(ctx context.Context, addr string) (net.Conn, error) {
			conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
			dialed <- conn
			return conn, err
		},
	})
	must(err)
	defer c.Close()
	must(c.AddUser(t.Context(), "root", rootPassword))

	var ends []func()
	for end, ok := func() {}, true; ok; end, ok = limit.Begin(loginlimit.Caller{Addr: addr, User: "root"}) {
		ends = append(ends, end)
	}
	(<-dialed).Close()
	_, err = client.Dial(t.Context(), addr, client.Options{Login: login, Logger: discard})
	if err == nil || !strings.Contains(err.Error(), "too many logins") ||
		errors.Is(err, client.ErrLoginFailed) || errors.Is(err, client.ErrOutcomeUnknown) {
		t.Errorf("Dial at the limit: %v", err)
	}
	testwait.Until(t, "the client logs the refusal", func() bool { return strings.Contains(lines.String(), "cannot log in yet") })
	for _, end := range ends {
		end()
	}
	_, err = c.ListTopics(t.Context())
	must(err)
}
