package replica

import (
	"context"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/client"
)

func TestADeadWorkersJobReturnsWhileAnotherGroupWaitsForTheDisk(t *testing.T) {
	t.Parallel()
	for name, fault := range map[string]func(*node) *atomic.Bool{
		"slow reads":    func(x *node) *atomic.Bool { return &x.readsAreSlow },
		"hanging reads": func(x *node) *atomic.Bool { return &x.readsHang },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := &story{ctx: t.Context(), cluster: newCluster(t, 1, 0, nil)}
				x := s.add()
				s.runAlone(x, func() { s.killWorkerBesideBacklog(fault(x)) })
			})
		})
	}
}

// killWorkerBesideBacklog lets forty consumers pop an old backlog singly during a fault, while a worker of another group
// stops sending heartbeats.
func (s *story) killWorkerBesideBacklog(fault *atomic.Bool) {
	const backlog, sessionTimeout = 200, 3 * time.Second
	must(s.t, s.CreateGroupWith(s.ctx, "backlog", client.GroupOptions{Invisible: 2 * time.Second, MaxExpiries: 1}))
	must(s.t, s.CreateGroupWith(s.ctx, "payments", client.GroupOptions{Heartbeat: time.Second, SessionTimeout: sessionTimeout}))
	for range backlog {
		s.send("old")
	}
	s.fill(600)
	fault.Store(true)
	defer fault.Store(false)

	var consumers sync.WaitGroup
	var done atomic.Int64
	ctx, stop := context.WithCancel(s.ctx)
	defer func() { stop(); consumers.Wait() }()
	for range 40 {
		session, err := s.Register(s.ctx, "backlog", client.RegisterOptions{})
		must(s.t, err)
		consumers.Go(func() {
			for ctx.Err() == nil {
				batch, err := session.Pop(ctx, client.PopOptions{Topic: topic, Max: 1, Await: time.Second})
				if err != nil || len(batch.Deliveries) == 0 {
					continue
				}
				time.Sleep(time.Second)
				if _, err := session.Ack(ctx, batch.Deliveries[0]); err == nil {
					done.Add(1)
				}
			}
		})
	}
	time.Sleep(5 * time.Second)

	_, err := s.producer.Send(s.ctx, &client.Message{Topic: "payments", Body: []byte("payment")})
	must(s.t, err)
	payments := client.PopOptions{Topic: "payments", Max: 1, Await: time.Minute}
	var conn net.Conn
	dying := s.dial(func(ctx context.Context, addr string) (_ net.Conn, err error) {
		if conn != nil {
			return nil, errors.New("the worker is dead")
		}
		conn, err = s.nodes[0].connect(ctx, addr)
		return conn, err
	})
	session, err := dying.Register(s.ctx, "payments", client.RegisterOptions{})
	must(s.t, err)
	_, err = session.Pop(s.ctx, payments)
	must(s.t, err)
	conn.Close()
	diedAt := time.Now()
	session, err = s.Register(s.ctx, "payments", client.RegisterOptions{})
	must(s.t, err)
	patient, cancel := context.WithTimeout(s.ctx, time.Minute)
	defer cancel()
	batch, err := session.Pop(patient, payments)
	must(s.t, err)
	if took := time.Since(diedAt); len(batch.Deliveries) != 1 || took > sessionTimeout+time.Second {
		s.t.Errorf("%d jobs of the dead worker have returned after %v", len(batch.Deliveries), took)
	}

	time.Sleep(30 * time.Second)
	fault.Store(false)
	s.eventually("the backlog is done", time.Minute, func() bool { return done.Load() == backlog })
	rows, err := s.Backlog(s.ctx, client.BacklogFilter{Group: "backlog"})
	must(s.t, err)
	if rows[0].Dead != 0 {
		s.t.Errorf("%d jobs of the backlog have expired", rows[0].Dead)
	}
}
