package main

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/user"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/pflag"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/config/hostport"
	"github.com/leasemq/leasemq/protocol"
)

const (
	// startPatience is how long a command waits for a starting broker to listen.
	startPatience = 5 * time.Second
	redialEvery   = 100 * time.Millisecond
)

// dial connects to the broker. If a password is missing, it asks for one at the terminal and connects again.
func (a *app) dial(ctx context.Context) (*client.Client, error) {
	return askingForPassword(ctx, a, a.dialOnce)
}

func askingForPassword[T any](ctx context.Context, a *app, dial func(context.Context) (*T, error)) (*T, error) {
	c, err := dial(ctx)
	if errors.Is(err, errNoPassword) {
		if typed, failed := a.askPassword(ctx, "Password of "+a.userName()+": "); failed == nil {
			a.typedPassword = typed
			return dial(ctx)
		} else if !errors.Is(failed, errNoPassword) {
			return nil, failed
		}
	}
	return c, err
}

// dialOnce connects without asking for a password. It retries for up to startPatience while the broker seems to be
// starting, so that a script can start a broker and use it in the next line.
func (a *app) dialOnce(ctx context.Context) (*client.Client, error) {
	return a.dialAt(ctx, string(a.addr))
}

func (a *app) dialAt(ctx context.Context, addr string) (*client.Client, error) {
	secured, err := a.tls()
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	for began, told := time.Now(), !isTerminal(a.stderr); ; {
		c, err := client.Dial(ctx, addr, a.clientOptions(secured, a.clientInfo()))
		if err == nil {
			return c, nil
		}
		if !mayBeStarting(err) || time.Since(began) > startPatience {
			return nil, unreachableError{a.noBroker(err)}
		}
		status, refused := errors.AsType[*client.StatusError](err)
		if !told && refused && protocol.Opcode(status.Op) == protocol.OpLogin && status.Status == client.StatusInternal {
			told = true
			a.note("leasemq: the broker limits logins from this address; trying for some seconds")
		}
		if !told && time.Since(began) > time.Second {
			told = true
			a.note("leasemq: there is no broker at %s yet; trying for some seconds", addr)
		}
		select {
		case <-time.After(redialEvery):
		case <-ctx.Done():
			return nil, unreachableError{a.noBroker(err)}
		}
	}
}

// mayBeStarting reports whether a failed connection can be the sign of a broker that starts or restarts. A starting broker
// briefly opens its port as a test, which resets connections. A stopping broker returns ErrDraining, or closes a TLS
// connection. A node of a cluster returns INTERNAL instead.
func mayBeStarting(err error) bool {
	status, refused := errors.AsType[*client.StatusError](err)
	return errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, syscall.ECONNRESET) ||
		errors.Is(err, client.ErrDraining) || errors.Is(err, io.EOF) || refused && status.Status == client.StatusInternal
}

// clientOptions returns the options for every client that a command creates.
func (a *app) clientOptions(secured *tls.Config, info string) client.Options {
	logger := cmp.Or(a.clientLog, slog.New(identityNotes{slog.DiscardHandler, a}))
	return client.Options{
		Login: a.loginOver(secured), OnLoginRefused: a.onLoginRefused, TLS: secured, ClientInfo: info, Logger: logger,
		Dialer: a.dialer, BehindProxy: a.behindProxy, StallTimeout: a.stallTimeout,
	}
}

// withoutNotes silences a client whose notes would garble the terminal.
func withoutNotes(o client.Options) client.Options {
	o.Logger = slog.New(slog.DiscardHandler)
	return o
}

// identityNotes is the client's log in a command that has none. It prints only the warnings about the choice of a
// cluster, which are those that name an identity, and about a start time whose messages have been deleted.
type identityNotes struct {
	slog.Handler
	app *app
}

func (identityNotes) Enabled(_ context.Context, level slog.Level) bool {
	return level == slog.LevelWarn
}

func (n identityNotes) Handle(_ context.Context, r slog.Record) error {
	values := map[string]string{}
	for attr := range r.Attrs {
		values[attr.Key] = attr.Value.String()
	}
	if identity := values["identity"]; identity != "" {
		n.app.note("leasemq: %s: %s at %s", r.Message, identity, values["broker"])
	}
	if before := values["deleted_before"]; before != "" {
		n.app.note("leasemq: group %s may miss messages since its start time, because the broker has deleted messages of %s before %s",
			values["group"], values["topic"], before)
	}
	return nil
}

// noBroker turns the error of a failed connection into one that names the likely cause and the remedy.
func (a *app) noBroker(err error) error {
	if strings.Contains(string(a.addr), ",") && noNodeAnswered(err) {
		return fmt.Errorf("no node at %s has answered: %w. %s", a.addr, err, needsMajority)
	}
	if errors.Is(err, syscall.ECONNREFUSED) {
		listen := string(a.addr)
		if strings.HasPrefix(listen, ":") { // as --listen, this would open all interfaces
			listen = defaultHost + listen
		}
		return fmt.Errorf("there is no broker at %s: %w. To start one there: leasemq broker --listen %s", a.addr, syscall.ECONNREFUSED, listen)
	}
	if explained := a.loginRefused(err); explained != nil {
		return explained
	}
	status, refused := errors.AsType[*client.StatusError](err)
	if refused && status.Message != "" {
		return fmt.Errorf("broker at %s: %w", a.addr, refusal{status})
	}
	_, insecure := errors.AsType[*client.TLSError](err)
	if network, ok := errors.AsType[*net.OpError](err); refused || insecure || ok && network.Op == "dial" {
		return fmt.Errorf("broker at %s: %w", a.addr, err)
	}
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, os.ErrDeadlineExceeded) {
		return fmt.Errorf(
			"the server at %s has not answered within %v (--timeout); it may be a broker that hangs, or "+
				"another program: %w",
			a.addr, a.timeout, err)
	}
	err = fmt.Errorf("the server at %s does not answer as a leasemq broker: %w", a.addr, err)
	if errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) {
		return fmt.Errorf("%w. %s", err, needsMajority)
	}
	return err
}

const needsMajority = "A cluster answers only while most of its nodes run and reach each other; their logs say what is missing"

// noNodeAnswered reports whether a dial error is neither a broker's refusal nor a TLS failure.
func noNodeAnswered(err error) bool {
	_, refused := errors.AsType[*client.StatusError](err)
	_, insecure := errors.AsType[*client.TLSError](err)
	return !refused && !insecure
}

// clientInfo returns the description that a command sends to the broker, which shows it to operators: the command, the
// system user, the host and the process ID.
func (a *app) clientInfo() string {
	name := cmp.Or(a.env.Get("USER"), a.env.Get("USERNAME"), "unknown user")
	if u, err := user.Current(); err == nil {
		name = u.Username
	}
	if before := a.env.Get("SUDO_USER"); before != "" && before != name {
		name = before + " as " + name
	}
	host, err := os.Hostname()
	if err != nil {
		host = "unknown host"
	}
	return fmt.Sprintf("%s by %s at %s, process %d", cmp.Or(a.command, "leasemq"), name, host, os.Getpid())
}

const (
	defaultHost = hostport.DefaultHost
	defaultPort = "7650"
	defaultAddr = defaultHost + ":" + defaultPort

	// addrEnv is the environment variable that is used when --addr is not given.
	addrEnv = "LEASEMQ_ADDR"
)

// hostPort is a flag that takes the address of a broker. A missing host or port gets its default.
type hostPort string

func (h *hostPort) Type() string   { return "HOST:PORT" }
func (h *hostPort) String() string { return string(*h) }

func (h *hostPort) Set(s string) error {
	addr, err := hostport.Parse(s, defaultPort)
	if err != nil {
		return err
	}
	*h = hostPort(addr)
	return nil
}

// addrList is a flag that takes the addresses of a broker or of a cluster's nodes, separated by commas.
type addrList string

func (l *addrList) Type() string   { return "HOST:PORT" }
func (l *addrList) String() string { return string(*l) }

func (l *addrList) Set(s string) error {
	addrs := strings.Split(s, ",")
	for i := range addrs {
		var err error
		if addrs[i], err = hostport.Parse(addrs[i], defaultPort); err != nil {
			return err
		}
	}
	*l = addrList(strings.Join(addrs, ","))
	return nil
}

// withoutPassword hides everything before the last "@", so that an error does not show the password of a URL.
func withoutPassword(addr string) string {
	if at := strings.LastIndex(addr, "@"); at >= 0 {
		return "..." + addr[at:]
	}
	return addr
}

// brokerAddr returns the broker's addresses from --addr, else from the environment, else the default address.
func (a *app) brokerAddr(flags *pflag.FlagSet) (addrList, error) {
	env := a.env.Get(addrEnv)
	if env == "" || flags.Changed("addr") {
		return a.addr, nil
	}
	var addrs addrList
	if err := addrs.Set(env); err != nil {
		return "", fmt.Errorf("%s=%s: %w", addrEnv, withoutPassword(env), err)
	}
	return addrs, nil
}
