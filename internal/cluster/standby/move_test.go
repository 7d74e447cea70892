package standby

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/state/sites"
	"github.com/leasemq/leasemq/protocol"
)

// move returns when the standby is complete.
func (s *site) move() {
	s.t.Helper()
	must(s.t, Move(s.t.Context(), s.Client, protocol.MoveRequest{}))
	await(s.t, "the standby is complete", func() bool { return s.stat("standbys_complete") == 1 })
}

func trySend(t *testing.T, c *client.Client, within time.Duration) error {
	ctx, cancel := context.WithTimeout(t.Context(), within)
	defer cancel()
	_, err := c.Producer(client.ProducerOptions{Create: true}).Send(ctx, &client.Message{Topic: "t", Body: []byte("job")})
	return err
}

// name is a DNS name that points at one site.
type name struct{ atomic.Pointer[site] }

func (n *name) dial(t *testing.T) *client.Client {
	c, err := client.Dial(t.Context(), "name", client.Options{
		Logger: slog.New(slog.DiscardHandler),
		Dialer: func(ctx context.Context, addr string) (net.Conn, error) {
			if server := n.Load().server.Load(); server != nil {
				return server.Dial(ctx, addr)
			}
			return nil, &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}
		},
	})
	must(t, err)
	t.Cleanup(func() { c.Close() })
	return c
}

func TestMoveOutlastsRestartsAndDoesNotBindTheNewSite(t *testing.T) {
	simulate(t, func(t *testing.T) {
		source := newSite(t)
		r := newStandby(source)
		source.send(20)
		source.move()
		for _, stop := range []func(){source.crash, source.stop} { // from the log, and from a snapshot
			stop()
			source.start()
			if err := trySend(t, source.Client, 10*time.Second); err == nil {
				t.Fatal("the source has confirmed a send after the move")
			}
		}
		r.stop()
		promoted, mark := promote(t, r.dir)
		if !mark.Moved {
			t.Errorf("the mark is %+v", mark)
		}
		promoted.send(1)
		promoted.stop()
		promoted.start()
		wantJobs(t, promoted, 21)
		if groups := promoted.engine.Groups(); len(groups) != 1 || promoted.stat("groups") != 1 {
			t.Errorf("clients see the groups %q", groups)
		}
		if err := promoted.CreateGroupWith(t.Context(), sites.Group, client.GroupOptions{}); !errors.Is(err, client.ErrInvalid) {
			t.Errorf("a group with the reserved name: %v", err)
		}
	})
}

func TestMoveIsCalledOffOnlyWithTheStandbysConsent(t *testing.T) {
	simulate(t, func(t *testing.T) {
		source := newSite(t)
		r := newStandby(source)
		source.send(3)
		session, leased := source.pop(1)
		source.move()
		r.stop()
		source.crash()
		source.start()
		if err := Move(t.Context(), source.Client, protocol.MoveRequest{Cancel: true}); !errors.Is(err, client.ErrInvalid) {
			t.Fatalf("a cancellation while the standby is stopped: %v", err)
		}
		r = startStandby(source, r.dir)
		r.catchUp()
		must(t, Move(t.Context(), source.Client, protocol.MoveRequest{Cancel: true}))
		if mark, err := readMark(r.dir); err != nil || mark.Final != 0 || mark.Moved {
			t.Errorf("the mark is %+v: %v", mark, err)
		}
		if source.stat("leases") != 1 {
			t.Errorf("session %v has lost the lease of %v", session, leased)
		}
		source.send(1)
		source.crash()
		source.start()
		wantJobs(t, source, 3)

		r.catchUp()
		source.move()
		r.stop()
		must(t, Move(t.Context(), source.Client, protocol.MoveRequest{Cancel: true, Force: true}))
		source.send(1)
		wantJobs(t, source, 1)
	})
}

func TestRefusedClientsFindTheNewSiteWithTheirJobs(t *testing.T) {
	simulate(t, func(t *testing.T) {
		source, dns := newSite(t), new(name)
		dns.Store(source)
		r, sender := newStandby(source), dns.dial(t)
		source.send(1)
		finish, ended := make(chan struct{}), make(chan error, 2)
		working, stop := context.WithCancel(t.Context())
		defer stop()
		worker := dns.dial(t)
		go worker.Work(working, "g", "t", func(ctx context.Context, d *client.Delivery) error {
			if body, _ := d.Body(); string(body) != "job" {
				<-finish
				ended <- ctx.Err()
			}
			return nil
		})
		await(t, "the job runs", func() bool { return source.stat("leases") == 1 })
		time.Sleep(9 * time.Second) // the renewal and the heartbeat are nearly due
		source.move()
		r.stop()
		promoted, _ := promote(t, r.dir)
		time.AfterFunc(13*time.Second, func() { dns.Store(promoted) }) // the manual allows 15 seconds
		must(t, trySend(t, sender, time.Minute))
		time.Sleep(5 * time.Minute)
		close(finish)
		must(t, <-ended)
		await(t, "the jobs are done", func() bool { return promoted.stat("leases") == 0 })
		if len(ended) > 0 {
			t.Error("the job has run twice")
		}
	})
}

// The new site ends the session of a worker that never arrives, so the old site must not keep the worker alive.
func TestWorkerThatKeepsTheOldAddressStopsBeforeItsJobMoves(t *testing.T) {
	simulate(t, func(t *testing.T) {
		source, dns := newSite(t), new(name)
		dns.Store(source)
		r := newStandby(source)
		source.send(1)
		var stopped atomic.Bool
		working, stop := context.WithCancel(t.Context())
		defer time.Sleep(time.Minute) // the consumer gives up its last requests
		defer stop()
		go dns.dial(t).Consumer("g", "t", client.ConsumerOptions{Create: true, Invisible: time.Hour}).Run(working,
			func(ctx context.Context, _ *client.Delivery) error {
				<-ctx.Done()
				stopped.Store(true)
				return ctx.Err()
			})
		await(t, "the job runs", func() bool { return source.stat("leases") == 1 })
		source.move()
		r.stop()
		promoted, _ := promote(t, r.dir)
		await(t, "the job is free", func() bool { return promoted.stat("leases") == 0 })
		if !stopped.Load() {
			t.Error("the handler still runs")
		}
	})
}

// A client that was refused sends nothing more on that connection.
func TestRefusedSenderGoesOnAtTheNewSiteOrAfterACancellation(t *testing.T) {
	for _, cancel := range []bool{false, true} {
		t.Run("", func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				source, elsewhere, dns := newSite(t), newSite(t), new(name)
				dns.Store(source)
				sender, sent := dns.dial(t), make(chan error)
				newStandby(source)
				source.move()
				go func() { sent <- trySend(t, sender, 20*time.Second) }()
				time.Sleep(time.Second)
				if cancel {
					must(t, Move(t.Context(), source.Client, protocol.MoveRequest{Cancel: true}))
				} else {
					dns.Store(elsewhere)
				}
				must(t, <-sent)
			})
		})
	}
}

// The lease clock stands still after a move, so the old site would never answer a wait.
func TestWaitForAJobGoesOnAtTheNewSite(t *testing.T) {
	simulate(t, func(t *testing.T) {
		source, dns := newSite(t), new(name)
		dns.Store(source)
		caller, r := dns.dial(t), newStandby(source)
		source.send(1)
		source.work(1)
		sent, err := caller.Producer(client.ProducerOptions{}).Send(t.Context(), &client.Message{Topic: "t", Body: []byte("job")})
		must(t, err)
		ended := make(chan error)
		go func() {
			ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
			defer cancel()
			_, err := caller.Wait(ctx, client.JobRef{Topic: "t", ID: sent.ID})
			ended <- err
		}()
		time.Sleep(time.Second)
		source.move()
		r.stop()
		promoted, _ := promote(t, r.dir)
		dns.Store(promoted)
		wantJobs(t, promoted, 1)
		must(t, <-ended)
	})
}
