package cluster

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/admin/backup"
	"github.com/leasemq/leasemq/internal/testing/logtest"
	"github.com/leasemq/leasemq/internal/testing/testwait"
)

func dial(t *testing.T, nodes ...*Node) *client.Client {
	var addrs []string
	for _, n := range nodes {
		addrs = append(addrs, n.opts.PlainPort.Addr().String())
	}
	c := must(client.Dial(t.Context(), strings.Join(addrs, ","), client.Options{
		DialFor: patience, Logger: slog.New(slog.DiscardHandler),
	}))
	t.Cleanup(func() { c.Close() })
	return c
}

// randomMessage returns a message that cannot be compressed.
func randomMessage(bytes int) *client.Message {
	body := make([]byte, bytes)
	rand.Read(body)
	return &client.Message{Topic: "t", Body: body}
}

// send sends messages of 8 KiB one by one, so that the nodes flush at different times.
func send(t *testing.T, c *client.Client, messages int) {
	p := c.Producer(client.ProducerOptions{Create: true})
	for range messages {
		must(p.Send(t.Context(), randomMessage(8<<10)))
	}
}

func TestABackupContinuesAtAnotherLeader(t *testing.T) {
	for name, snapshotBytes := range map[string]int64{"without snapshots": 1 << 30, "with snapshots": 128 << 10} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			nodes := startClusterWith(t, func(o *Options) {
				o.Broker.SegmentBytes, o.Broker.SnapshotBytes = 64<<10, snapshotBytes
			})
			c, dir := dial(t, nodes["a"], nodes["b"], nodes["c"]), t.TempDir()
			backUp := func() (r *backup.Report) {
				testwait.NoError(t, func() (err error) {
					r, err = backup.ToDirectory(t.Context(), c, dir, backup.Options{})
					return err
				})
				return r
			}
			sent := 120
			send(t, c, sent)
			backUp()
			for range 2 {
				testwait.NoError(t, func() error {
					ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
					defer cancel()
					_, _, err := admin.TransferLead(ctx, c, "")
					return err
				})
				send(t, c, 2)
				sent += 2
				if r := backUp(); r.Copied > r.Bytes()/2 {
					t.Errorf("%d of %d bytes were copied again", r.Copied, r.Bytes())
				}
				wantRestorable(t, dir, sent)
			}
		})
	}
}

// wantRestorable fails unless a backup has all messages, and opens from its newest snapshot without any error.
func wantRestorable(t *testing.T, dir string, messages int) {
	t.Helper()
	data, lines := filepath.Join(t.TempDir(), "data"), new(logtest.Buffer)
	must(backup.FromDirectory(t.Context(), dir, data, nil))
	o := nodeOptions("", data, nil).Broker
	o.Logger = slog.New(slog.NewTextHandler(lines, &slog.HandlerOptions{Level: slog.LevelError}))
	engine := must(broker.Open(o))
	defer engine.Close()
	server := brokertest.New(engine)
	defer server.Close()
	c := must(client.Dial(t.Context(), "restored", client.Options{Dialer: server.Dial}))
	defer c.Close()
	session := must(c.Register(t.Context(), "g", client.RegisterOptions{Create: true}))
	got := 0
	for n := -1; n != 0; got += n {
		n = len(must(session.Pop(t.Context(), client.PopOptions{Topic: "t", Max: 256, Invisible: time.Hour})).Deliveries)
	}
	if got != messages || lines.String() != "" {
		t.Errorf("the restored broker has %d of %d messages\n%s", got, messages, lines)
	}
}

// The leader's snapshot waits for a commit when the leader gives up, as it may at any shutdown.
func TestClosingTheEngineIsNoError(t *testing.T) {
	lines := new(logtest.Buffer)
	nodes := startClusterWith(t, func(o *Options) {
		o.Broker.SnapshotBytes, o.Broker.Logger = 64<<10, slog.New(slog.NewTextHandler(lines, nil))
		o.OnEngine = func(engine *broker.Engine) {
			if engine == nil {
				time.Sleep(200 * time.Millisecond) // as when a request for metrics still uses the engine
			}
		}
	})
	var leader *Node
	testwait.NoError(t, func() error {
		if leader = nodes[nodes["a"].replica.Status().Leader]; leader == nil || leader.leading.Load() == nil {
			return ErrNoLeader
		}
		return nil
	})
	c := dial(t, leader)
	send(t, c, 1)
	reopens := leader.replica.Counts().Reopens
	for _, n := range nodes {
		if n != leader {
			n.replica.Abort()
		}
	}
	ctx, cancel := context.WithCancel(t.Context())
	sending := make(chan struct{})
	go func() {
		defer close(sending)
		_, _ = c.Producer(client.ProducerOptions{}).Send(ctx, randomMessage(512<<10))
	}()
	testwait.NoError(t, func() error {
		if leader.replica.Status().Leader == leader.opts.Name || leader.leading.Load() != nil {
			return errors.New("the node still leads")
		}
		return nil
	})
	for began := time.Now(); leader.replica.Counts().Reopens == reopens && time.Since(began) < 5*time.Second; {
		time.Sleep(10 * time.Millisecond) // on a loaded machine it may have lost the lead earlier
	}
	cancel()
	<-sending
	if strings.Contains(lines.String(), "level=ERROR") {
		t.Errorf("the log has a false alarm:\n%s", lines)
	}
}

// A node writes no CLEAN_STOP record, and replays nothing when it is elected.
func TestANodeReportsNoCrashThatDidNotHappen(t *testing.T) {
	lines := new(logtest.Buffer)
	nodes := startClusterWith(t, func(o *Options) { o.Broker.Logger = slog.New(slog.NewTextHandler(lines, nil)) })
	send(t, dial(t, nodes["a"], nodes["b"], nodes["c"]), 1)
	for _, text := range []string{"msg=recovered", "cleanStop=false"} {
		if strings.Contains(lines.String(), text) {
			t.Errorf("the log has %s:\n%s", text, lines)
		}
	}
}

func TestAnEvenNumberOfNodesStarts(t *testing.T) {
	members := map[string]string{}
	for i := range 4 {
		members[fmt.Sprint("n", i)] = fmt.Sprint("127.0.0.1:", i+1) // nothing connects to them
	}
	n, err := New(nodeOptions("n0", t.TempDir(), members))
	if err != nil {
		t.Fatal(err)
	}
	n.replica.Abort()
	if err := n.replica.Run(t.Context()); err != nil {
		t.Error(err)
	}
}
