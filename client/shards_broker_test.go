package client_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/step"
	"github.com/leasemq/leasemq/client/task"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/internal/testing/logtest"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

const threeShards = "a=a,b=b,c=c"

// shardTest has the named brokers a, b and c, whose addresses are their names.
type shardTest struct {
	*testing.T
	houses map[string]*house
	lines  map[string]*line
	log    *logtest.Buffer // of all senders
}

func withShards(t *testing.T, f func(s *shardTest)) {
	synctest.Test(t, func(t *testing.T) {
		s := &shardTest{t, map[string]*house{}, map[string]*line{}, new(logtest.Buffer)}
		for _, name := range []string{"a", "b", "c"} {
			h := &house{t: t, options: broker.Options{
				Dir: testdir.New(t), IO: mmaplog.IOStaged, Fsync: mmaplog.SyncNever, SegmentBytes: 4 << 20, RingBytes: 4 << 20, Shard: name,
			}}
			h.open()
			t.Cleanup(h.close)
			s.houses[name], s.lines[name] = h, &line{server: h.server, isProxy: true}
		}
		shards := s.dial(threeShards)
		for _, name := range shards.Names() {
			mustSucceed(t, plumbing.SetShards(t.Context(), shards.Client(name), &protocol.SetShardsRequest{Name: name, Names: shards.Names()}))
		}
		shards.Close()
		f(s)
	})
}

func (s *shardTest) tryDial(list string) (*client.Shards, error) {
	shards, err := client.DialShards(s.Context(), list, client.Options{
		Logger: slog.New(slog.NewTextHandler(s.log, nil)),
		Dialer: func(ctx context.Context, addr string) (net.Conn, error) { return s.lines[addr].dial(ctx, addr) },
	})
	if err == nil {
		s.Cleanup(func() { shards.Close() })
	}
	return shards, err
}

func (s *shardTest) dial(list string) *client.Shards {
	s.Helper()
	shards, err := s.tryDial(list)
	mustSucceed(s.T, err)
	return shards
}

func (s *shardTest) cut(name string) {
	s.lines[name].set(true)
	synctest.Wait()
}

// keyOf returns a key that belongs to a shard.
func keyOf(shards *client.Shards, name string) string {
	for n := 0; ; n++ {
		if key := fmt.Sprint(n); shards.ShardOf(&client.Message{Key: key}) == name {
			return key
		}
	}
}

func TestShardsFollowTheVectors(t *testing.T) {
	text, err := os.ReadFile("../protocol/testdata/shards.json")
	mustSucceed(t, err)
	var vectors []struct {
		Shards     []string
		OrderKey   string `json:"order_key"`
		UniqueKey  string `json:"unique_key"`
		Key, Shard string
	}
	mustSucceed(t, json.Unmarshal(text, &vectors))
	if len(vectors) == 0 {
		t.Fatal("there are no vectors")
	}
	for _, v := range vectors {
		shards, err := client.DialShards(t.Context(), strings.Join(v.Shards, "=x,")+"=x", client.Options{
			ConnectInBackground: true, Logger: slog.New(slog.DiscardHandler),
			Dialer: func(context.Context, string) (net.Conn, error) { return nil, errors.ErrUnsupported },
		})
		mustSucceed(t, err)
		if got := shards.ShardOf(&client.Message{OrderKey: v.OrderKey, Key: v.Key, UniqueKey: v.UniqueKey}); got != v.Shard {
			t.Errorf("%+v goes to %s", v, got)
		}
		shards.Close()
	}
}

func TestAMalformedListOfShardsIsRefusedWithoutItsPassword(t *testing.T) {
	for _, list := range []string{"", "h:1", "a=", "=h:1", "a=h:1,", "a=h:1,a=h:2", "a b=h:1", "leasemq://u:secret=@h:1"} {
		if _, err := client.DialShards(t.Context(), list, client.Options{}); !errors.Is(err, client.ErrInvalid) || strings.Contains(err.Error(), "secret") {
			t.Errorf("%q: %v", list, err)
		}
	}
}

func TestSwappedShardsStoreNothing(t *testing.T) {
	withShards(t, func(s *shardTest) {
		const swapped, want = "a=b,b=a,c=c", `the address of shard a leads to shard "b"`
		if _, err := s.tryDial(swapped); !errors.Is(err, client.ErrWrongShard) || !strings.Contains(err.Error(), want) {
			s.Errorf("DialShards: %v", err)
		}
		s.cut("a")
		s.cut("b")
		shards := s.dial(swapped)
		s.lines["b"].set(false)
		time.Sleep(time.Minute)
		m := &client.Message{Topic: "jobs", Key: keyOf(shards, "a")}
		_, err := shards.Producer(client.ProducerOptions{Create: true}).Send(s.Context(), m)
		if !errors.Is(err, client.ErrWrongShard) || !strings.Contains(err.Error(), want) {
			s.Errorf("a send to a shard that was down at first: %v", err)
		}

		s.houses["b"].options.Shard, s.houses["b"].options.Dir = "", testdir.New(s.T)
		s.houses["b"].restart(0, s.lines["b"])
		time.Sleep(time.Minute)
		sent, err := shards.Producer(client.ProducerOptions{Create: true}).Send(s.Context(), m)
		if err != nil || sent.Offset != 0 {
			s.Errorf("the first message of a broker without a name: %+v, %v", sent, err)
		}
	})
}

func TestDialShardsNeedsOneShard(t *testing.T) {
	withShards(t, func(s *shardTest) {
		s.cut("a")
		s.dial("a=a,b=b")
		if _, err := s.tryDial("a=a"); err == nil {
			s.Error("DialShards has succeeded without any broker")
		}
	})
}

func TestOnlyTheKeysOfAShardThatIsDownFail(t *testing.T) {
	for name, c := range map[string]struct {
		failFast bool
		want     error
	}{"by default": {false, context.DeadlineExceeded}, "with FailFast": {true, client.ErrNotConnected}} {
		t.Run(name, func(t *testing.T) {
			withShards(t, func(s *shardTest) {
				shards := s.dial(threeShards)
				p := shards.Producer(client.ProducerOptions{Create: true, FailFast: c.failFast})
				s.cut("b")
				for range 20 {
					ctx, cancel := context.WithTimeout(s.Context(), time.Second)
					results, err := p.SendBatch(ctx, "jobs", []*client.Message{
						{Key: keyOf(shards, "a")}, {Key: keyOf(shards, "b")}, {}, {UniqueKey: keyOf(shards, "c")},
					})
					if hasWaited := ctx.Err() != nil; !errors.Is(err, c.want) || hasWaited == c.failFast {
						s.Errorf("the batch has the error %v; it has waited: %t", err, hasWaited)
					}
					cancel()
					for i, r := range results {
						if want := []string{"a", "b", r.Shard, "c"}[i]; r.Shard != want || (r.Err != nil) != (i == 1) {
							s.Errorf("message %d: %+v", i, r)
						}
					}
				}
			})
		})
	}
}

func TestMessagesWithoutAKeyAvoidAShardThatHasReturnedEmpty(t *testing.T) {
	withShards(t, func(s *shardTest) {
		shards := s.dial(threeShards)
		p := shards.Producer(client.ProducerOptions{Create: true})
		sendToB := func() (n int) {
			for range 100 {
				sent, err := p.Send(s.Context(), &client.Message{Topic: "jobs"})
				if mustSucceed(s.T, err); sent.Shard == "b" {
					n++
				}
				time.Sleep(50 * time.Millisecond)
			}
			return n
		}
		s.houses["b"].options.Dir = testdir.New(s.T)
		s.houses["b"].restart(time.Second, s.lines["b"])
		time.Sleep(time.Minute)
		if n := sendToB(); n > 0 || !strings.Contains(s.log.String(), "shard b has no list") {
			s.Errorf("the empty shard has got %d messages; the log:\n%s", n, s.log)
		}
		mustSucceed(s.T, plumbing.SetShards(s.Context(), shards.Client("b"), &protocol.SetShardsRequest{Name: "b", Names: shards.Names()}))
		if sendToB() == 0 {
			s.Error("the shard gets no messages although it has its list")
		}
	})
}

func TestASenderNamesAShardThatReturnsWithAnOldList(t *testing.T) {
	withShards(t, func(s *shardTest) {
		shards, old := s.dial(threeShards), &protocol.SetShardsRequest{Name: "b", Names: []string{"a", "b"}}
		mustSucceed(s.T, plumbing.SetShards(s.Context(), shards.Client("b"), old))
		s.houses["b"].restart(time.Second, s.lines["b"])
		time.Sleep(time.Minute)
		if log := s.log.String(); strings.Count(log, "has the list") != 1 || !strings.Contains(log, "shard b has the list a,b instead of a,b,c") {
			s.Errorf("the log:\n%s", log)
		}
	})
}

func TestARestartOfAShardKeepsTheOrderAndHoldsUpNoOther(t *testing.T) {
	withShards(t, func(s *shardTest) {
		const jobsPerKey, downtime = 100, 10 * time.Second
		shards := s.dial(threeShards)
		sends := shards.Producer(client.ProducerOptions{Create: true}).NewSendGroup()
		var mu sync.Mutex
		delayed := map[string]int{}
		var restart sync.WaitGroup
		for n := range jobsPerKey {
			if n == jobsPerKey/4 {
				restart.Go(func() { s.houses["b"].restart(downtime, s.lines["b"]) })
			}
			for _, name := range shards.Names() {
				began := time.Now()
				mustSucceed(s.T, sends.SendAsync(s.Context(), &client.Message{Topic: "jobs", OrderKey: keyOf(shards, name)}, func(r client.SendResult, err error) {
					mu.Lock()
					defer mu.Unlock()
					if err != nil || r.Shard != name || r.Offset != uint64(n) {
						s.Errorf("message %d of a key of %s: %+v, %v", n, name, r, err)
					}
					if time.Since(began) > time.Second {
						delayed[name]++
					}
				}))
			}
			time.Sleep(100 * time.Millisecond)
		}
		restart.Wait()
		mustSucceed(s.T, sends.Wait(s.Context()))
		if len(delayed) != 1 || delayed["b"] == 0 {
			s.Errorf("the delayed messages by shard: %v", delayed)
		}
	})
}

func TestAnotherProcessFindsAJobOnItsShard(t *testing.T) {
	type order struct{ ID int }
	approve := task.NewWithResult[order, string]("approve", task.WithSteps())
	withShards(t, func(s *shardTest) {
		ctx := s.Context()
		shards := s.dial(threeShards)
		var mux task.Mux
		task.HandleWithResult(&mux, approve, func(ctx context.Context, _ order) (string, error) {
			return step.Wait[string](ctx, "answer", 0)
		})
		var workers sync.WaitGroup
		s.Cleanup(workers.Wait)
		for _, name := range []string{"a", "b"} { // c has neither the topic nor the group
			workers.Go(func() { mux.Work(ctx, shards.Client(name)) })
		}
		time.Sleep(time.Second)
		p, other := shards.Producer(client.ProducerOptions{Create: true}), s.dial(threeShards).Producer(client.ProducerOptions{})
		for n := range 24 {
			key, shard := fmt.Sprint("order-", n), []string{"a", "b"}[n%2]
			sent, err := approve.Send(ctx, p, order{n}, task.UniqueKey(key), task.OrderKey(keyOf(shards, shard)), task.Delay(time.Duration(n/12)*time.Second))
			mustSucceed(s.T, err)
			if sent.Shard != shard {
				s.Errorf("job %d is on the shard %q, want %s", n, sent.Shard, shard)
			}
			found := []*task.Job[string]{sent, approve.Job(other, sent.ID), approve.JobByKey(other, key)}[n%3]
			began := time.Now()
			if n%4 == 3 {
				_, err := other.CancelJob(ctx, found.Ref())
				mustSucceed(s.T, err)
				if _, err := sent.Wait(ctx); !strings.Contains(fmt.Sprint(err), "cancelled") {
					s.Errorf("the cancelled job %d: %v", n, err)
				}
				continue
			}
			time.Sleep(2 * time.Second)
			mustSucceed(s.T, found.Signal(ctx, "answer", key))
			if got, err := found.Wait(ctx); got != key || err != nil || time.Since(began) > 3*time.Second {
				s.Errorf("job %d has the result %q after %v: %v", n, got, time.Since(began), err)
			}
		}
		if _, err := approve.JobByKey(other, "unknown").Wait(ctx); !errors.Is(err, client.ErrMessageNotFound) {
			s.Errorf("an unknown key: %v", err)
		}
	})
}

func TestAJobThatMayBeOnAShardThatIsDownIsNotReportedAsMissing(t *testing.T) {
	withShards(t, func(s *shardTest) {
		shards := s.dial(threeShards)
		p := shards.Producer(client.ProducerOptions{Create: true})
		ids := map[string]client.MessageID{}
		for _, name := range shards.Names() {
			sent, err := p.Send(s.Context(), &client.Message{Topic: "jobs", Key: keyOf(shards, name)})
			mustSucceed(s.T, err)
			ids[name] = sent.ID
		}
		s.cut("b")
		for name, want := range map[string]error{"a": nil, "b": context.DeadlineExceeded, "c": nil} {
			ctx, cancel := context.WithTimeout(s.Context(), time.Second)
			if _, err := p.InspectJob(ctx, client.JobRef{ID: ids[name]}); !errors.Is(err, want) {
				s.Errorf("the job on %s: %v, want %v", name, err, want)
			}
			cancel()
		}
	})
}

func TestAUniqueKeyFindsNoOtherJobWhileItsShardIsDown(t *testing.T) {
	withShards(t, func(s *shardTest) {
		shards := s.dial(threeShards)
		p, key := shards.Producer(client.ProducerOptions{Create: true}), keyOf(shards, "b")
		_, err := p.SendBatch(s.Context(), "jobs", []*client.Message{{UniqueKey: key}, {UniqueKey: key, OrderKey: keyOf(shards, "a")}})
		mustSucceed(s.T, err)
		s.cut("b")
		ctx, cancel := context.WithTimeout(s.Context(), time.Second)
		defer cancel()
		if job, err := p.InspectJob(ctx, client.JobRef{Topic: "jobs", UniqueKey: key}); !errors.Is(err, context.DeadlineExceeded) {
			s.Errorf("the key has found %+v: %v", job, err)
		}
	})
}

func TestEachRefusedMessageNamesItsShard(t *testing.T) {
	withShards(t, func(s *shardTest) {
		shards := s.dial(threeShards)
		var messages []*client.Message
		for _, name := range shards.Names() {
			messages = append(messages, &client.Message{Key: keyOf(shards, name)})
		}
		results, _ := shards.Client("a").Producer(client.ProducerOptions{Create: true}).SendBatch(s.Context(), "jobs", messages)
		mustSucceed(s.T, results[0].Err)
		stale, err := s.dial("a=a,b=b").Producer(client.ProducerOptions{Create: true}).SendBatch(s.Context(), "jobs", messages)
		mustSucceed(s.T, errors.Join(stale[0].Err, stale[1].Err))
		for err, want := range map[error]string{results[1].Err: "b", results[2].Err: "c", err: "c"} {
			refusal, ok := errors.AsType[*client.StatusError](err)
			if !ok || refusal.RightShard != want || !errors.Is(err, client.ErrWrongShard) || !errors.Is(err, client.ErrInvalid) {
				s.Errorf("a key of shard %s gets %v", want, err)
			}
		}
	})
}

func TestAChildStaysOnTheShardOfItsParent(t *testing.T) {
	parent, child := task.NewWithResult[task.None, string]("parent", task.WithSteps()), task.NewWithResult[task.None, string]("child")
	withShards(t, func(s *shardTest) {
		ctx, shards := s.Context(), s.dial(threeShards)
		var mux task.Mux
		task.HandleWithResult(&mux, child, func(context.Context, task.None) (string, error) { return "done", nil })
		task.HandleWithResult(&mux, parent, func(ctx context.Context, _ task.None) (string, error) {
			id, err := step.Send(ctx, "child", child, task.None{}, task.OrderKey(keyOf(shards, "b")))
			if err != nil {
				return "", err
			}
			return child.Job(shards.Client("a").Producer(client.ProducerOptions{}), id).Wait(ctx)
		})
		var workers sync.WaitGroup
		s.Cleanup(workers.Wait)
		workers.Go(func() { mux.Work(ctx, shards.Client("a"), client.Handlers(2)) })
		job, err := parent.Send(ctx, shards.Producer(client.ProducerOptions{Create: true}), task.None{}, task.OrderKey(keyOf(shards, "a")))
		mustSucceed(s.T, err)
		if got, err := job.Wait(ctx); got != "done" || err != nil {
			s.Errorf("the parent has the result %q: %v", got, err)
		}
	})
}

func TestAShardedProducerLooksForAJobFromAnOutbox(t *testing.T) {
	withShards(t, func(s *shardTest) {
		p := s.dial(threeShards).Producer(client.ProducerOptions{Create: true})
		time.AfterFunc(time.Second, func() {
			p.Send(s.Context(), &client.Message{Topic: "jobs", Key: "k", UniqueKey: "token", Delay: time.Hour})
		})
		_, err := p.CancelJob(s.Context(), client.JobRef{Topic: "jobs", OutboxKey: "token"})
		mustSucceed(s.T, err)
	})
}
