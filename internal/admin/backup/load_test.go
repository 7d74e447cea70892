package backup

import (
	"fmt"
	"maps"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/admin/inspect"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/testing/testdir"
)

// ledger has what a broker was asked for and has promised.
type ledger struct {
	mu     sync.Mutex
	sent   map[string]bool // the broker has answered that it has it
	acking map[string]bool // an ack is under way, or was answered
	acked  map[string]bool // it is settled
}

func (l *ledger) note(set map[string]bool, name string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	set[name] = true
}

// TestBackupUnderLoad: what was answered before the backup began is in it, and what was settled before does not come
// again, while others send, ack, and old log is deleted.
func TestBackupUnderLoad(t *testing.T) {
	t.Parallel()
	r, ctx := startWith(t, testdir.New(t), broker.Retention{Bytes: 256 << 10}), within(t)
	if err := r.CreateTopicWith(ctx, "t", client.TopicOptions{Queues: 3}); err != nil {
		t.Fatal(err)
	}
	r.send("first")
	later, err := r.Producer(client.ProducerOptions{}).Send(within(t), &client.Message{Topic: "t", Body: []byte("later\n"), Delay: time.Hour})
	if err != nil {
		t.Fatal(err)
	}
	l := &ledger{sent: map[string]bool{"first": true}, acking: map[string]bool{}, acked: map[string]bool{}}
	stop, done := make(chan struct{}), sync.WaitGroup{}
	defer done.Wait()
	defer sync.OnceFunc(func() { close(stop) })()
	for worker := range 3 {
		done.Go(func() { // sends
			p := r.Producer(client.ProducerOptions{Compression: client.CompressNone})
			for n := 0; ; n++ {
				select {
				case <-stop:
					return
				default:
				}
				name := fmt.Sprintf("%d-%d", worker, n)
				if _, err := p.Send(ctx, message(name)); err != nil {
					t.Error(err)
					return
				}
				l.note(l.sent, name)
				time.Sleep(15 * time.Millisecond) // so that the log stays small
			}
		})
	}
	done.Go(func() { // takes, and settles most
		s, err := r.Register(ctx, "g", client.RegisterOptions{Create: true})
		if err != nil {
			t.Error(err)
			return
		}
		for n := 0; ; n++ {
			select {
			case <-stop:
				return
			default:
			}
			batch, err := s.Pop(ctx, client.PopOptions{Topic: "t", Max: 8, Invisible: time.Hour})
			if err != nil {
				t.Error(err)
				return
			}
			for i, d := range batch.Deliveries {
				if (n+i)%50 == 0 {
					continue
				}
				name := nameOf(t, d)
				l.note(l.acking, name)
				if _, err := s.Ack(ctx, d); err != nil {
					t.Error(err)
					return
				}
				l.note(l.acked, name)
			}
		}
	})
	done.Go(func() { // deletes old log
		for n := int64(0); ; n++ {
			select {
			case <-stop:
				return
			case <-time.After(5 * time.Millisecond):
				if _, err := r.engine.Snapshot(); err != nil {
					t.Error(err)
				}
				r.engine.Adjust(broker.Adjustable{Retention: broker.Retention{Bytes: 256<<10 + n%2}}) // so that it looks at once
				r.engine.Clean()
			}
		}
	})

	dir := testdir.New(t)
	for round := range 3 { // the same directory: the later ones copy what is new
		for first := r.engine.Log().First(); r.engine.Log().First() < first+200<<10; time.Sleep(time.Millisecond) {
			if t.Failed() || ctx.Err() != nil {
				t.Fatal("no log is deleted")
			}
		}
		l.mu.Lock()
		sent, acked := maps.Clone(l.sent), maps.Clone(l.acked)
		l.mu.Unlock()
		report, err := ToDirectory(within(t), r.Client, dir, Options{})
		if err != nil {
			t.Fatal(err)
		}
		l.mu.Lock()
		acking := maps.Clone(l.acking)
		l.mu.Unlock()
		t.Logf("round %d: %d sent, %d acked, log from %d to %d, %d files of %d bytes, %d copied", round, len(sent), len(acked), r.engine.Log().First(), report.Position, len(report.Files), report.Bytes(), report.Copied)
		if _, err := Verify(within(t), dir, nil); err != nil {
			t.Fatal(err)
		}
		if found, err := inspect.VerifyBackup(within(t), dir, report.Names()); err != nil || len(found.Findings) > 0 {
			t.Fatalf("%v, %v", found, err)
		}
		data := testdir.New(t)
		if _, err := FromDirectory(within(t), dir, data, nil); err != nil {
			t.Fatal(err)
		}
		again := start(t, data)
		if errs, err := clienthook.Of(again.Client).Recall(within(t), "t", mustDelayed(t, &later)); err != nil || errs[0] != nil {
			t.Errorf("the delayed message: %v, %v", errs, err)
		}
		endSessions(again)
		got := again.drain("g")
		for name := range sent {
			if got[name] == nil && !acking[name] {
				t.Errorf("round %d: %s was sent before the backup, and is lost", round, name)
			}
		}
		for name := range got {
			if acked[name] {
				t.Errorf("round %d: %s was settled before the backup, and came again", round, name)
			}
		}
		again.stop()
	}
}

// endSessions takes everything from the consumers that the lost broker had.
func endSessions(r *running) {
	r.t.Helper()
	for s, err := range r.Sessions(within(r.t), "g") {
		if err != nil {
			r.t.Fatal(err)
		}
		if _, err := admin.FenceSession(within(r.t), r.Client, "g", s.ID); err != nil {
			r.t.Fatal(err)
		}
	}
}

func mustDelayed(t *testing.T, r *client.SendResult) client.DelayedID {
	t.Helper()
	id, ok := r.Delayed()
	if !ok {
		t.Fatal("the message is not delayed")
	}
	return id
}
