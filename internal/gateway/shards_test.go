package gateway

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/gateway/remoting"
	"github.com/leasemq/leasemq/internal/gateway/wire"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/protocol"
)

func TestAShardAcceptsTheKeysOfTheGatewayButNotThoseOfOtherShards(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		// A shard that is not in its list owns no key.
		w.check(plumbing.SetShards(w.Context(), w.admin, &protocol.SetShardsRequest{Name: "a", Names: []string{"b"}}))
		c := g.client("a")
		c.sendBodies("without a key")
		g.classicClient().sendBodies("with the key of its queue")
		m := c.message("with a message group")
		m.Header.Kind, m.Header.MessageGroup = wire.Kind_FIFO, new("customer-7")
		w.wantStatus(c.trySend(m).Status, wire.Code_BAD_REQUEST, "the key belongs to shard b")
	})
}

var shardNames = []string{"a", "b", "c"}

// shardedWorld has a broker for each of shardNames, whose address is its name.
type shardedWorld map[string]*world

// inShardedWorld runs test with three shards. w is the shard a.
func inShardedWorld(t *testing.T, test func(w *world, shards shardedWorld)) {
	inWorld(t, func(w *world, g *testGateway) {
		g.kill()
		shards := shardedWorld{"a": w}
		for _, name := range shardNames[1:] {
			other := &world{T: w.T, dir: testdir.New(w.T)}
			other.startBroker()
			w.Cleanup(other.stopBroker)
			other.admin, shards[name] = other.dialAs(nil), other
		}
		shards.setList(shardNames...)
		test(w, shards)
	})
}

func (s shardedWorld) setList(names ...string) {
	for name, w := range s {
		w.check(plumbing.SetShards(w.Context(), w.admin, &protocol.SetShardsRequest{Force: true, Name: name, Names: names}))
	}
}

// startGateway starts a gateway that routes, and whose consumers read one shard.
func (s shardedWorld) startGateway(own string) *testGateway {
	return s[own].startGateway(func(o *Options) {
		o.Addr, o.Shards = own, "a=a,b=b,c=c"
		o.Client.Dialer = func(ctx context.Context, addr string) (net.Conn, error) { return s[addr].dial(ctx, addr) }
	})
}

// receiveAll returns the bodies that the consumers of each shard get.
func (s shardedWorld) receiveAll() map[string][]string {
	bodies := map[string][]string{}
	for name := range s {
		for _, m := range s.startGateway(name).consumer("reader").receiveAll(receiveRequest(time.Hour, 2*time.Second)) {
			bodies[name] = append(bodies[name], string(m.Body))
		}
	}
	return bodies
}

func keyOfShard(name string) string {
	for n := 0; ; n++ {
		if key := fmt.Sprint("customer-", n); shardNames[protocol.ShardOfKey(shardNames, key)] == name {
			return key
		}
	}
}

func onShard(name string, m *wire.Message) *wire.Message {
	m.Header.Keys = []string{keyOfShard(name)}
	return m
}

func TestAGatewayWithShardsSendsEachKeyToItsShard(t *testing.T) {
	inShardedWorld(t, func(w *world, shards shardedWorld) {
		c := shards.startGateway("a").client("sender")
		var batch []*wire.Message
		for _, name := range shardNames {
			fifo := c.message("group " + name)
			fifo.Header.Kind, fifo.Header.MessageGroup = wire.Kind_FIFO, new(keyOfShard(name))
			batch = append(batch, fifo, onShard(name, c.message("key "+name)))
		}
		w.wantOK(c.trySend(batch...).Status)
		w.wantOK(shards.startGateway("b").client("sender").trySend(batch...).Status) // a retry at another gateway
		got := shards.receiveAll()
		for _, name := range shardNames {
			if slices.Sort(got[name]); !slices.Equal(got[name], []string{"group " + name, "key " + name}) {
				w.Errorf("shard %s has %q", name, got[name])
			}
		}
	})
}

func TestAClassicQueueHasOneShardThroughAllGateways(t *testing.T) {
	inShardedWorld(t, func(w *world, shards shardedWorld) {
		const queues = 12
		senders := []*classicClient{shards.startGateway("a").classicClient(), shards.startGateway("b").classicClient()}
		for queue := range queues {
			for _, c := range senders {
				w.wantSuccess(c.trySend(fmt.Sprint(queue), "", "queueId", queue))
			}
		}
		got := shards.receiveAll()
		for _, name := range shardNames {
			if slices.Sort(got[name]); len(got[name]) == 0 || 2*len(slices.Compact(slices.Clone(got[name]))) != len(got[name]) {
				w.Fatalf("the queues by shard: %q", got)
			}
		}
		shards.setList("a", "b")
		w.wantResponse(senders[0].trySend("moved", "", "queueId", got["c"][0]), remoting.Illegal, "wrong shard")
	})
}

func TestTransactionsAndRecallsFindTheirShard(t *testing.T) {
	inShardedWorld(t, func(w *world, shards shardedWorld) {
		first := shards.startGateway("a")
		sender := first.client("sender")
		committed := sender.send(onShard("b", sender.half("committed"))).Transaction
		sender.send(onShard("b", sender.half("checked")))
		sender.send(onShard("c", sender.half("abandoned")))
		delayed := onShard("c", sender.message("recalled"))
		delayed.Header.DeliverAt = timestamppb.New(time.Now().Add(time.Minute))
		recall := &wire.RecallRequest{Topic: named(testTopic), RecallHandle: sender.send(delayed).RecallHandle}
		classic := first.classicClient()
		for n := range 4 {
			classic.decide(classic.prepare(fmt.Sprint("classic ", n)), remoting.RollBack)
		}
		first.kill()

		heir, recalled := shards.startGateway("a").client("heir"), new(wire.RecallReply)
		w.wantOK(heir.end(committed, commit))
		w.check(heir.try("RecallMessage", recall, recalled))
		w.wantOK(recalled.Status)
		_, checks := heir.start(producerSettings())
		for range 2 {
			check := <-checks
			decision := map[string]wire.EndTransactionRequest_Decision{"checked": commit, "abandoned": rollBack}
			w.wantOK(heir.end(check.Transaction, decision[string(check.Message.Body)]))
		}
		time.Sleep(30 * time.Minute)
		for _, name := range []string{"b", "c"} {
			if n, err := admin.CountDelayed(w.Context(), shards[name].admin, testTopic); n > 0 || err != nil {
				w.Errorf("shard %s still has %d delayed messages: %v", name, n, err)
			}
		}
		got := shards.receiveAll()
		if slices.Sort(got["b"]); len(got) != 1 || !slices.Equal(got["b"], []string{"checked", "committed"}) {
			w.Errorf("the messages by shard: %q", got)
		}
	})
}

func TestClassicSendsForAShardThatIsDownDoNotHoldUpTheOthers(t *testing.T) {
	inShardedWorld(t, func(w *world, shards shardedWorld) {
		queueOf := map[string]int{}
		for queue := range 12 {
			key := fmt.Sprintf("rocketmq-routed-queue-%d@%s", queue, testTopic)
			queueOf[shardNames[protocol.ShardOfKey(shardNames, key)]] = queue
		}
		c := shards.startGateway("a").classicClient()
		w.wantSuccess(c.trySend("before", "", "queueId", queueOf["b"]))
		shards["b"].stopBroker()
		var responses []<-chan *remoting.Frame
		for range 12 {
			responses = append(responses, c.beginSend(strings.Repeat("x", 1<<20), "", "queueId", queueOf["b"]))
		}
		w.wantSuccess(c.await(c.beginSend("meanwhile", "", "queueId", queueOf["a"]), 10*time.Second))
		if last := c.await(responses[11], time.Second); !strings.Contains(last.Remark, "too many sends are waiting") {
			w.Errorf("the last send for the shard that is down: %d %q", last.Code, last.Remark)
		}
		shards["b"].startBroker()
		w.wantSuccess(c.await(responses[0], time.Minute))
		w.wantSuccess(c.trySend(strings.Repeat("x", 1<<20), "", "queueId", queueOf["b"]))
	})
}
