package standby

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"github.com/leasemq/leasemq/internal/state/sites"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// A promoted broker keeps telling the addresses of its source that it has replaced that site, which then refuses all
// changes. It never stops doing so, because the old site can return from a backup at any time.

const (
	// oldSiteFile names the file, relative to a data directory, that holds an OldSite.
	oldSiteFile = "old-site.json"
	// tellTimeout bounds one attempt, so that a link that heals is soon used.
	tellTimeout = 2 * time.Second
	// absentPause follows an attempt that has reached nothing, and presentPause any other.
	absentPause, presentPause = 250 * time.Millisecond, 2 * time.Second
	// maxAnswerBytes bounds what is read from an address, which may lead to any server.
	maxAnswerBytes = 4096
)

// OldSite says how a promoted broker reaches its former source.
type OldSite struct {
	Addrs      []string `json:"addrs"`
	TLS        bool     `json:"tls,omitempty"` // is tried first
	ServerName string   `json:"server_name,omitempty"`
	// Cert and CertKey are the files of the standby's client certificate, if it has one.
	Cert    string `json:"cert,omitempty"`
	CertKey string `json:"cert_key,omitempty"`
}

// Dialer opens a TCP connection.
type Dialer = func(ctx context.Context, addr string) (net.Conn, error)

// Retirer tells the old site of a data directory that it has been replaced.
type Retirer struct {
	Dir    string
	Logger *slog.Logger
	Dial   Dialer
	// Site returns the number of this site, or false while the broker is not open or has itself moved.
	Site func() (number uint32, serves bool)
}

// Run returns when ctx has ended, or at once if the directory has never been promoted.
func (r Retirer) Run(ctx context.Context) {
	var old OldSite
	b, err := os.ReadFile(filepath.Join(r.Dir, oldSiteFile))
	if err == nil {
		err = json.Unmarshal(b, &old)
	}
	if errors.Is(err, fs.ErrNotExist) {
		return
	} else if err != nil {
		r.Logger.Error("cannot read the addresses of the old site, so nothing stops it if it returns", "file", oldSiteFile, "error", err)
		return
	}
	var telling sync.WaitGroup
	for _, addr := range old.Addrs {
		telling.Go(func() { r.keepTelling(ctx, old, addr) })
	}
	telling.Wait()
}

func (r Retirer) keepTelling(ctx context.Context, old OldSite, addr string) {
	var logged outcome
	for pause := time.Duration(0); sleep(ctx, pause) == nil; {
		pause = absentPause
		number, serves := r.Site()
		if !serves {
			continue
		}
		a, err := r.tell(ctx, old, addr, number)
		if classify(a, number, err) == unintelligible { // the promotion may have lacked the standby's settings
			old.TLS = !old.TLS
			other, otherErr := r.tell(ctx, old, addr, number)
			if result := classify(other, number, otherErr); result == unintelligible || result == absent {
				old.TLS = !old.TLS
			} else {
				a, err = other, otherErr
			}
		}
		result := classify(a, number, err)
		if result == absent {
			continue
		}
		if !errors.Is(err, io.EOF) && !errors.Is(err, syscall.ECONNRESET) { // as from a proxy whose broker is down
			pause = presentPause
		}
		if result != logged {
			logged = result
			r.log(result, addr, err)
		}
	}
}

// outcome is the result of one attempt to tell an address.
type outcome uint8

const (
	absent         outcome = iota // nothing has answered in time
	unintelligible                // no broker has answered
	foreign                       // a broker of another cluster
	refusing                      // a broker of this cluster that cannot be told, because its version is too old
	retired
	notOlder // this site itself, or one that has replaced it
)

func classify(a *protocol.RetireSiteAnswer, number uint32, err error) outcome {
	switch {
	case err == nil && a.Site < number:
		return retired
	case err == nil:
		return notOlder
	case errors.Is(err, errForeign):
		return foreign
	case errors.Is(err, errCannotRetire):
		return refusing
	case errors.Is(err, errAbsent):
		return absent
	}
	return unintelligible
}

func (r Retirer) log(result outcome, addr string, err error) {
	switch result {
	case retired:
		r.Logger.Info("the old site knows that it has been replaced, and refuses all changes", "addr", addr)
	case refusing:
		r.Logger.Error("the old site is running, and cannot be told that it has been replaced: stop it", "addr", addr, "error", err)
	case notOlder:
		r.Logger.Warn("the old site's address leads to this site or to a newer one: if it is a newer one, stop this broker", "addr", addr)
	case foreign:
		r.Logger.Info("the old site's address leads to another cluster, which is left alone", "addr", addr)
	case unintelligible:
		r.Logger.Warn("no broker answers at the old site's address: if the old site is running there, stop it", "addr", addr, "error", err)
	}
}

func (r Retirer) tell(ctx context.Context, old OldSite, addr string, number uint32) (*protocol.RetireSiteAnswer, error) {
	ctx, cancel := context.WithTimeout(ctx, tellTimeout)
	defer cancel()
	var secured *tls.Config
	if old.TLS {
		// The request has no secret, and its answer is only logged. An expired certificate must not protect the old site.
		secured = &tls.Config{InsecureSkipVerify: true, ServerName: old.ServerName}
		if pair, err := tls.LoadX509KeyPair(old.Cert, old.CertKey); err == nil {
			secured.Certificates = []tls.Certificate{pair}
		}
	}
	return Route{r.Dial, secured}.retireSite(ctx, r.Dir, addr, protocol.RetireSiteRequest{Site: number})
}

// Route says how to connect to an address of the source.
type Route struct {
	Dial Dialer
	TLS  *tls.Config // nil for none
}

var (
	errAbsent       = errors.New("no leader answers")
	errForeign      = errors.New("the broker belongs to another cluster")
	errCannotRetire = errors.New("the broker refuses RETIRE_SITE")
)

// retireSite sends one RETIRE_SITE with the proof of a data directory. It uses no client, because that would log in.
func (via Route) retireSite(ctx context.Context, dir, addr string, r protocol.RetireSiteRequest) (*protocol.RetireSiteAnswer, error) {
	key, err := os.ReadFile(keyPath(dir))
	if err != nil || len(key) < lease.KeyBytes {
		return nil, errors.Join(fmt.Errorf("%s cannot be read", keyPath(dir)), err)
	}
	key = key[:lease.KeyBytes]
	raw, err := via.Dial(ctx, addr)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errAbsent, err)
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
	a := new(protocol.RetireSiteAnswer)
	err = exchange(c, protocol.OpHello, &protocol.HelloRequest{
		MinVersion: protocol.Version, MaxVersion: protocol.Version, Features: protocol.FeatureLogin, ClientInfo: "promoted standby",
	}, &hello)
	greeted := err == nil
	if greeted && hello.BrokerID != sites.Identity(key) {
		return nil, errForeign
	} else if greeted {
		r.Proof = sites.Proof(key, r)
		err = exchange(c, protocol.OpRetireSite, &r, a)
	}
	refusal, _ := errors.AsType[*protocol.RequestError](err)
	switch {
	case err == nil:
		return a, nil
	case greeted && refusal != nil && (refusal.Status == protocol.Unsupported || refusal.Status == protocol.LoginRequired):
		return nil, fmt.Errorf("%w: %w", errCannotRetire, err)
	case greeted || ctx.Err() != nil: // the broker is stopping, or its cluster has no leader
		return nil, fmt.Errorf("%w: %w", errAbsent, err)
	}
	return nil, err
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
