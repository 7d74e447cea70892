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
	"strings"
	"syscall"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

const (
	// startPatience is how long a broker that was just started may take until it listens: the first start on a
	// directory probes the disk.
	startPatience = 5 * time.Second
	redialEvery   = 100 * time.Millisecond
)

// dial connects, and asks for a password where one is needed.
func (a *app) dial(ctx context.Context) (*client.Client, error) {
	c, err := a.dialOnce(ctx)
	if errors.Is(err, errNoPassword) {
		if typed, failed := a.askPassword(ctx, "Password of "+a.userName()+": "); failed == nil {
			a.typed = typed
			return a.dialOnce(ctx)
		} else if !errors.Is(failed, errNoPassword) {
			return nil, failed
		}
	}
	return c, err
}

// dialOnce connects. While nobody listens it tries again for a moment, so that a script may start a broker and use it
// in the next line.
func (a *app) dialOnce(ctx context.Context) (*client.Client, error) {
	secured, err := a.tls()
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	for began, told := time.Now(), !isTerminal(a.stderr); ; {
		c, err := client.Dial(ctx, string(a.addr), a.clientOptions(secured, a.whoAsks()))
		if err == nil {
			return c, nil
		}
		// A broker that starts tries for a moment whether it can listen: whoever meets that is reset. One that stops says
		// so, or closes the connection if it is one of TLS.
		// A node of a cluster says INTERNAL instead.
		status, refused := errors.AsType[*client.StatusError](err)
		mayStart := errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, syscall.ECONNRESET) ||
			errors.Is(err, client.ErrDraining) || errors.Is(err, io.EOF) || refused && status.Status == protocol.Internal
		if !mayStart || time.Since(began) > startPatience {
			return nil, a.noBroker(err)
		}
		if !told && time.Since(began) > time.Second {
			told = true
			a.note("leasemq: there is no broker at %s yet; trying for some seconds", a.addr)
		}
		select {
		case <-time.After(redialEvery):
		case <-ctx.Done():
			return nil, a.noBroker(err)
		}
	}
}

// clientOptions are those of each client of a command.
func (a *app) clientOptions(secured *tls.Config, info string) client.Options {
	logger := cmp.Or(a.clientLog, slog.New(slog.DiscardHandler))
	return client.Options{
		Login: a.loginOver(secured), OnLoginRefused: a.onLoginRefused, TLS: secured, ClientInfo: info, Logger: logger,
		Dialer: a.dialer,
	}
}

// noBroker says why there is no connection, and how to start a broker that is missing.
func (a *app) noBroker(err error) error {
	if strings.Contains(string(a.addr), ",") && noNodeAnswered(err) {
		return fmt.Errorf("no node at %s has answered: %w. %s", a.addr, err, needsMajority)
	}
	if errors.Is(err, syscall.ECONNREFUSED) {
		listen := string(a.addr)
		if strings.HasPrefix(listen, ":") { // which is this machine for a client, and all the world for a broker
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

// noNodeAnswered reports whether err is made of the errors of all addresses, and not of one broker's refusal.
func noNodeAnswered(err error) bool {
	_, refused := errors.AsType[*client.StatusError](err)
	_, insecure := errors.AsType[*client.TLSError](err)
	return !refused && !insecure
}
