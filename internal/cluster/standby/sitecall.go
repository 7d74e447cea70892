package standby

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"os"

	"github.com/leasemq/leasemq/internal/state/sites"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// maxAnswerBytes bounds what is read from an address, which may lead to any server.
const maxAnswerBytes = 4096

// Dialer opens a TCP connection.
type Dialer = func(ctx context.Context, addr string) (net.Conn, error)

// Route says how to connect to an address of another site.
type Route struct {
	Dial Dialer
	TLS  *tls.Config // nil for none
}

// A call to another site fails with one of these errors, unless something other than a broker has answered.
var (
	errAbsent       = errors.New("no leader answers")
	errForeign      = errors.New("the broker belongs to another cluster")
	errCannotRetire = errors.New("the broker's version is too old")
)

func isUnintelligible(err error) bool {
	return err != nil && !errors.Is(err, errAbsent) && !errors.Is(err, errForeign) && !errors.Is(err, errCannotRetire)
}

// siteConn is a connection to a leader that has stated the identity of key.
type siteConn struct {
	net.Conn
	key   sites.Prover
	epoch uint32
	site  uint32
}

// call passes a connection to the site of a data directory to talk. It uses no client, because that would log in.
func (via Route) call(ctx context.Context, dir, addr string, talk func(siteConn) error) error {
	key, err := readKey(dir)
	if err != nil {
		return err
	}
	raw, err := via.Dial(ctx, addr)
	if err != nil {
		return fmt.Errorf("%w: %w", errAbsent, err)
	}
	defer raw.Close()
	defer context.AfterFunc(ctx, func() { raw.Close() })()
	c := raw
	if via.TLS != nil {
		config := via.TLS.Clone()
		if config.ServerName == "" {
			config.ServerName, _, _ = net.SplitHostPort(addr)
		}
		c = tls.Client(raw, config)
	}
	var hello protocol.HelloAnswer
	err = exchange(c, protocol.OpHello, &protocol.HelloRequest{
		MinVersion: protocol.Version, MaxVersion: protocol.Version,
		Features: protocol.FeatureLogin | protocol.FeatureSites, ClientInfo: "promoted standby",
	}, &hello)
	greeted := err == nil
	if greeted && hello.BrokerID != sites.Identity(key) {
		return errForeign
	} else if greeted {
		err = talk(siteConn{c, key, hello.Epoch, hello.Site})
	}
	refusal, _ := errors.AsType[*protocol.RequestError](err)
	switch {
	case err == nil:
		return nil
	case greeted && refusal != nil && (refusal.Status == protocol.Unsupported || refusal.Status == protocol.LoginRequired):
		return fmt.Errorf("%w: %w", errCannotRetire, err)
	case greeted || ctx.Err() != nil: // the broker is stopping, or its cluster has no leader
		return fmt.Errorf("%w: %w", errAbsent, err)
	}
	return err
}

func readKey(dir string) (sites.Prover, error) {
	key, err := os.ReadFile(keyPath(dir))
	if err != nil || len(key) < lease.KeyBytes {
		return nil, errors.Join(fmt.Errorf("%s cannot be read", keyPath(dir)), err)
	}
	return key[:lease.KeyBytes], nil
}

// caller calls the earlier sites of a data directory.
type caller struct {
	dir  string
	dial Dialer
	old  OldSite // for its certificate
}

// call is Route.call, but tries both with and without TLS, because a promotion may have lacked the standby's settings.
// It notes in to which of them has worked.
func (c caller) call(ctx context.Context, to *protocol.SiteAddress, talk func(siteConn) error) error {
	err := c.route(to.TLS, to.ServerName).call(ctx, c.dir, to.Addr, talk)
	if !isUnintelligible(err) {
		return err
	}
	otherErr := c.route(!to.TLS, to.ServerName).call(ctx, c.dir, to.Addr, talk)
	if isUnintelligible(otherErr) || errors.Is(otherErr, errAbsent) {
		return err
	}
	to.TLS = !to.TLS
	return otherErr
}

func (c caller) route(withTLS bool, serverName string) Route {
	if !withTLS {
		return Route{Dial: c.dial}
	}
	// The requests have no secret, and only an answer with a proof stops a site. An expired certificate must not protect
	// the old site.
	secured := &tls.Config{InsecureSkipVerify: true, ServerName: serverName}
	if pair, err := tls.LoadX509KeyPair(c.old.Cert, c.old.CertKey); err == nil {
		secured.Certificates = []tls.Certificate{pair}
	}
	return Route{c.dial, secured}
}

// retire sends a RETIRE_SITE.
func (c siteConn) retire(r protocol.RetireSiteRequest) (a protocol.RetireSiteAnswer, err error) {
	r.Proof = c.key.OfRetirement(r)
	err = exchange(c, protocol.OpRetireSite, &r, &a)
	return a, err
}

// comparison is what a site has answered to a number.
type comparison struct {
	highest  uint32 // of the site's own number and its successor's
	stopped  bool   // the site has a successor
	isProven bool
}

// compare sends a COMPARE_SITES.
func (c siteConn) compare(r protocol.CompareSitesRequest) (comparison, error) {
	var a protocol.CompareSitesAnswer
	r.Proof = c.key.OfComparison(r)
	err := exchange(c, protocol.OpCompareSites, &r, &a)
	return comparison{max(a.Site, a.Successor), a.Successor != 0, sites.IsSameProof(a.Proof, c.key.OfAnswer(a))}, err
}

// exchange sends a request, and reads the next frame as its answer.
func exchange(c net.Conn, op protocol.Opcode, request, answer protocol.Body) error {
	frame := request.Append(protocol.BeginFrame(nil, protocol.Header{Opcode: op, RequestID: 1}))
	protocol.EndFrame(frame, 0)
	if _, err := c.Write(frame); err != nil {
		return err
	}
	head := make([]byte, protocol.HeaderBytes)
	if _, err := io.ReadFull(c, head); err != nil {
		return err
	}
	h, err := protocol.ParseHeader(head)
	if err != nil {
		return err
	}
	if h.BodyLen > maxAnswerBytes {
		return fmt.Errorf("the answer has %d bytes", h.BodyLen)
	}
	body := make([]byte, h.BodyLen)
	if _, err := io.ReadFull(c, body); err != nil {
		return err
	}
	if h.Opcode != op || h.Status != protocol.OK {
		return &protocol.RequestError{Status: h.Status, Message: "in answer to " + op.String()}
	}
	return answer.Decode(body)
}
