package standby

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/testing/logtest"
	"github.com/leasemq/leasemq/protocol"
)

func (s *site) dialRaw(ctx context.Context, addr string) (net.Conn, error) {
	if server := s.server.Load(); server != nil {
		return server.Dial(ctx, addr)
	}
	return nil, &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}
}

// tellFor runs the Retirer of a site for five seconds, with dial in place of the network, and returns its log.
func (s *site) tellFor(dial Dialer) string {
	var log logtest.Buffer
	ctx, cancel := context.WithTimeout(s.t.Context(), 5*time.Second)
	defer cancel()
	Retirer{s.options.Dir, slog.New(slog.NewTextHandler(&log, nil)), dial, s.engine.Site}.Run(ctx)
	return log.String()
}

var ofSource = Promotion{Source: OldSite{Addrs: []string{"source"}}}

func TestOnlyANewerSiteWithTheSameKeyStopsABroker(t *testing.T) {
	simulate(t, func(t *testing.T) {
		old, other := newSite(t), newSite(t)
		r := newStandby(old)
		r.stop()
		wantLog := func(got, want string) {
			t.Helper()
			if strings.Count(got, want) != 1 {
				t.Errorf("the log should say %q once:\n%s", want, got)
			}
		}

		drill, _ := promoteAs(t, copyTree(t, r.dir), Promotion{NewIdentity: true, Source: ofSource.Source})
		if log := drill.tellFor(old.dialRaw); log != "" {
			t.Errorf("a drill has reached for its source: %s", log)
		}
		forged := &protocol.RetireSiteRequest{Site: 1<<32 - 1, Proof: "wrong"}
		if err := roundTrip(t.Context(), old.Client, protocol.OpRetireSite, forged, nil); !errors.Is(err, client.ErrNotAllowed) {
			t.Errorf("a request with a wrong proof: %v", err)
		}
		old.send(1)

		promoted, _ := promoteAs(t, r.dir, ofSource)
		wantLog(promoted.tellFor(other.dialRaw), "leads to another cluster")
		other.send(1)
		wantLog(promoted.tellFor(promoted.dialRaw), "leads to this site")
		promoted.send(1)
		var servers sync.WaitGroup
		wantLog(promoted.tellFor(func(context.Context, string) (net.Conn, error) {
			near, far := net.Pipe()
			servers.Go(func() {
				defer far.Close()
				_, _ = far.Read(make([]byte, 4096))
				_, _ = far.Write([]byte("HTTP/1.1 400 Bad Request\r\n\r\n"))
			})
			return near, nil
		}), "no broker answers")
		servers.Wait()

		wantLog(promoted.tellFor(old.dialRaw), "knows that it has been replaced")
		old.crash()
		old.start()
		if err := trySend(t, old.Client, 10*time.Second); err == nil {
			t.Fatal("the old site has confirmed a send")
		}
		if err := old.cancelMove(false); !errors.Is(err, client.ErrInvalid) {
			t.Errorf("a cancellation without force: %v", err)
		}
		startStandby(old, t.TempDir()).failsWith("a promoted standby has replaced")

		must(t, old.cancelMove(true))
		wantLog(promoted.tellFor(old.dialRaw), "to a newer one")
		old.send(1)
	})
}

func TestAbandonedPromotionCannotStopTheSiteThatHasReturned(t *testing.T) {
	simulate(t, func(t *testing.T) {
		old := newSite(t)
		r := newStandby(old)
		old.crash()
		r.stop()
		s, err := OpenStopped(r.dir)
		must(t, err)
		must(t, errors.Join(s.Promote(t.Context(), time.Now(), ofSource), s.Close()))

		old.start()
		must(t, old.cancelMove(true))
		time.Sleep(time.Hour)
		if log := startSite(t, r.dir).tellFor(old.dialRaw); !strings.Contains(log, "to a newer one") {
			t.Errorf("the first start of the promoted broker has logged:\n%s", log)
		}
		must(t, trySend(t, old.Client, 10*time.Second))
	})
}

func TestSourceConfirmsOnlyOnePromotionAsComplete(t *testing.T) {
	simulate(t, func(t *testing.T) {
		source := newSite(t)
		r := newStandby(source)
		source.move()
		r.stop()
		twin := copyTree(t, r.dir)
		confirm := func(dir string, claim bool, want error) {
			t.Helper()
			s, err := OpenStopped(dir)
			must(t, err)
			defer s.Close()
			if err := s.ConfirmMove(t.Context(), Route{Dial: source.dialRaw}, []string{"source"}, claim); err != want {
				t.Errorf("the error is %v, want %v", err, want)
			}
		}
		confirm(twin, false, nil)
		confirm(r.dir, true, nil)
		source.crash()
		confirm(r.dir, true, ErrUnconfirmed)
		source.start()
		confirm(r.dir, true, nil)
		confirm(twin, false, ErrSuperseded)
		confirm(twin, true, ErrSuperseded)
		must(t, source.cancelMove(true))
		confirm(r.dir, true, ErrResumed)
	})
}
