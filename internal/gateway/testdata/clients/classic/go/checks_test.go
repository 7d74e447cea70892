// Package checks checks the gateway with rocketmq-client-go. It is a separate module, so that leasemq does not depend
// on that client. .ci/gateway builds the test binary, and run.py starts it with the gateway's address.
package checks

import (
	"context"
	"encoding/json"
	"flag"
	"log"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/apache/rocketmq-client-go/v2"
	"github.com/apache/rocketmq-client-go/v2/consumer"
	"github.com/apache/rocketmq-client-go/v2/primitive"
	"github.com/apache/rocketmq-client-go/v2/producer"
	"github.com/apache/rocketmq-client-go/v2/rlog"
)

const patience = 90 * time.Second

var accessKey = primitive.Credentials{AccessKey: "KEY", SecretKey: "SECRET"}

func TestMain(m *testing.M) {
	if flag.Parse(); flag.NArg() != 1 {
		log.Fatal("these tests need a gateway: run .ci/gateway go")
	}
	rlog.SetLogLevel("fatal")
	m.Run()
}

func TestEachKindOfSendArrivesOnce(t *testing.T) {
	r := newRig(t)
	r.listen("*", succeed)
	reused := r.message("twice")
	r.send(reused)
	r.send(reused)
	r.send(r.message("batch 1"), r.message("batch 2"))
	r.must(r.producer.SendOneWay(t.Context(), r.message("one-way")))
	answered := make(chan error, 1)
	callback := func(_ context.Context, _ *primitive.SendResult, err error) { answered <- err }
	r.must(r.producer.SendAsync(t.Context(), callback, r.message("async")))
	r.must(<-answered)
	compressed := strings.Repeat("compressed", 1000)
	r.send(r.message(compressed))
	r.leasemq("send", "--topic", t.Name(), "native")
	r.leasemq("send", "--topic", t.Name(), "")
	r.expectOnly("twice", "twice", "batch 1", "batch 2", "one-way", "async", compressed, "native", "")
}

func TestMessageWithSubscribedTagKeepsItsFields(t *testing.T) {
	r := newRig(t)
	r.listen("paid || sent", succeed)
	r.send(r.message("filtered").WithTag("other"))
	sent := r.message("\x00\xff").WithTag("paid").WithKeys([]string{"order-7", "customer-3"})
	sent.WithProperty("city", `杭州 "<&>"`)
	id := r.send(sent).MsgID
	m := r.take()
	got := []string{m.Topic, m.MsgId, string(m.Body), m.GetTags(), m.GetKeys(), m.GetProperty("city")}
	want := []string{t.Name(), id, "\x00\xff", "paid", sent.GetKeys(), sent.GetProperty("city")}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	r.expectOnly()
}

func TestDelayedMessageIsNotEarly(t *testing.T) {
	r := newRig(t)
	r.listen("*", succeed)
	r.send(r.message("now"))
	r.take()
	began := time.Now().Truncate(time.Millisecond)
	r.send(r.message("delayed").WithDelayTimeLevel(2))
	r.take()
	if waited := time.Since(began); waited < 5*time.Second {
		t.Errorf("a message with delay level 2 came after %v", waited)
	}
	r.expectOnly()
}

func TestOrderlyConsumerKeepsTheOrderThroughARetry(t *testing.T) {
	r := newRig(t, producer.WithQueueSelector(producer.NewHashQueueSelector()))
	r.listen("*", func(_ context.Context, m *primitive.MessageExt) consumer.ConsumeResult {
		if string(m.Body) == "2" && m.ReconsumeTimes == 0 {
			return consumer.SuspendCurrentQueueAMoment
		}
		return consumer.ConsumeSuccess
	}, consumer.WithConsumerOrder(true))
	for n := range 5 {
		r.send(r.message(strconv.Itoa(n)).WithShardingKey("customer"))
	}
	for _, want := range []string{"0", "1", "2", "2", "3", "4"} {
		if got := string(r.take().Body); got != want {
			t.Fatalf("got %s, want %s", got, want)
		}
	}
	r.expectOnly()
}

func TestFailingMessageBecomesADeadLetter(t *testing.T) {
	r := newRig(t)
	r.listen("*", func(ctx context.Context, _ *primitive.MessageExt) consumer.ConsumeResult {
		attempt, _ := primitive.GetConcurrentlyCtx(ctx)
		attempt.DelayLevelWhenNextConsume = 1
		return consumer.ConsumeRetryLater
	}, consumer.WithMaxReconsumeTimes(1))
	r.send(r.message("poison"))
	var previous uint64
	for retries := range int32(2) {
		m := r.take()
		token, _ := strconv.ParseUint(m.GetProperty("leasemq-fencing-token"), 10, 64)
		if m.ReconsumeTimes != retries || token <= previous {
			t.Errorf("got %v, want %d retries and a fencing token above %d", m, retries, previous)
		}
		previous = token
	}
	r.expectOnly()
	r.expectDeadLetter()
}

func TestOrderlyConsumerMovesOnAfterItsLastRetry(t *testing.T) {
	r := newRig(t, producer.WithQueueSelector(producer.NewHashQueueSelector()))
	r.listen("*", func(_ context.Context, m *primitive.MessageExt) consumer.ConsumeResult {
		if string(m.Body) == "poison" {
			return consumer.SuspendCurrentQueueAMoment
		}
		return consumer.ConsumeSuccess
	}, consumer.WithConsumerOrder(true), consumer.WithMaxReconsumeTimes(1))
	r.send(r.message("poison").WithShardingKey("customer"))
	r.send(r.message("next").WithShardingKey("customer"))
	r.expectOnly("poison", "poison", "poison", "next") // this client retries once more than its limit
	r.expectDeadLetter()
}

func TestMessageOfAHangingListenerIsRetried(t *testing.T) {
	r := newRig(t)
	r.listen("*", func(_ context.Context, m *primitive.MessageExt) consumer.ConsumeResult {
		if m.ReconsumeTimes == 0 {
			<-t.Context().Done()
		}
		return consumer.ConsumeSuccess
	}, consumer.WithConsumeTimeout(3*time.Second))
	r.send(r.message("hangs"))
	r.expectOnly("hangs", "hangs")
}

// decisions has the first decision about each body, and the answer to the gateway's check.
type decisions map[string][2]primitive.LocalTransactionState

func (d decisions) ExecuteLocalTransaction(m *primitive.Message) primitive.LocalTransactionState {
	return d[string(m.Body)][0]
}

func (d decisions) CheckLocalTransaction(m *primitive.MessageExt) primitive.LocalTransactionState {
	return d[string(m.Body)][1]
}

func TestOnlyCommittedTransactionsArrive(t *testing.T) {
	r := newRig(t)
	r.listen("*", succeed)
	transactions := decisions{
		"commit":        {primitive.CommitMessageState, primitive.UnknowState},
		"rollback":      {primitive.RollbackMessageState, primitive.UnknowState},
		"late commit":   {primitive.UnknowState, primitive.CommitMessageState},
		"late rollback": {primitive.UnknowState, primitive.RollbackMessageState},
	}
	p, err := rocketmq.NewTransactionProducer(transactions, producerOptions("transactions")...)
	r.must(err)
	r.must(p.Start())
	defer p.Shutdown()
	for body := range transactions {
		_, err := p.SendMessageInTransaction(t.Context(), r.message(body))
		r.must(err)
	}
	r.delayed = 1 // the rollback of a check takes effect later
	r.expectOnly("commit", "late commit")
}

func TestBroadcastingConsumerGetsNewMessagesWithoutAGroup(t *testing.T) {
	r := newRig(t)
	r.send(r.message("before the start").WithTag("paid"))
	r.listen("paid", succeed, consumer.WithConsumerModel(consumer.BroadCasting))
	for n := range 20 {
		r.send(r.message("filtered").WithTag("other"))
		r.send(r.message(strconv.Itoa(n)).WithTag("paid"))
		if got := string(r.take().Body); got != strconv.Itoa(n) {
			t.Fatalf("got %s, want %d", got, n)
		}
	}
	if groups := r.leasemq("group", "list"); strings.Contains(groups, t.Name()) {
		t.Errorf("the groups are %s", groups)
	}
}

func TestWrongSecretIsRefused(t *testing.T) {
	r := newRig(t, producer.WithCredentials(primitive.Credentials{AccessKey: "KEY", SecretKey: "wrong"}))
	_, err := r.producer.SendSync(t.Context(), r.message("forged"))
	if err == nil || !strings.Contains(err.Error(), "access key") {
		t.Errorf("got %v, want an error about the access key", err)
	}
}

// rig has the clients of one test, whose name is that of their topic and group.
type rig struct {
	*testing.T
	producer rocketmq.Producer
	received chan *primitive.MessageExt
	delayed  int // the messages that expectOnly expects to remain
}

func producerOptions(name string) []producer.Option {
	return []producer.Option{
		producer.WithNameServer(flag.Args()), producer.WithCredentials(accessKey), producer.WithGroupName(name),
		producer.WithInstanceName(name + "-producer"), producer.WithSendMsgTimeout(patience),
	}
}

func newRig(t *testing.T, options ...producer.Option) *rig {
	t.Parallel()
	p, err := rocketmq.NewProducer(append(producerOptions(t.Name()), options...)...)
	r := &rig{T: t, producer: p, received: make(chan *primitive.MessageExt, 100)}
	r.must(err)
	r.must(p.Start())
	t.Cleanup(func() { p.Shutdown() })
	return r
}

type listener func(context.Context, *primitive.MessageExt) consumer.ConsumeResult

func succeed(context.Context, *primitive.MessageExt) consumer.ConsumeResult {
	return consumer.ConsumeSuccess
}

func (r *rig) listen(tags string, handle listener, options ...consumer.Option) {
	c, err := rocketmq.NewPushConsumer(append(options, consumer.WithNameServer(flag.Args()),
		consumer.WithCredentials(accessKey), consumer.WithGroupName(r.Name()), consumer.WithInstance(r.Name()))...)
	r.must(err)
	r.must(c.Subscribe(r.Name(), consumer.MessageSelector{Type: consumer.TAG, Expression: tags},
		func(ctx context.Context, messages ...*primitive.MessageExt) (consumer.ConsumeResult, error) {
			r.received <- messages[0]
			return handle(ctx, messages[0]), nil
		}))
	r.must(c.Start())
	r.Cleanup(func() { c.Shutdown() })
}

func (r *rig) must(err error) {
	r.Helper()
	if err != nil {
		r.Fatal(err)
	}
}

func (r *rig) message(body string) *primitive.Message {
	return primitive.NewMessage(r.Name(), []byte(body))
}

func (r *rig) send(messages ...*primitive.Message) *primitive.SendResult {
	r.Helper()
	result, err := r.producer.SendSync(r.Context(), messages...)
	r.must(err)
	return result
}

func (r *rig) take() *primitive.MessageExt {
	r.Helper()
	select {
	case m := <-r.received:
		return m
	case <-time.After(patience):
		r.Fatal("no message has arrived")
		return nil
	}
}

func (r *rig) isDone() bool {
	var group struct{ Topics []struct{ Open, Delayed int } }
	r.must(json.Unmarshal([]byte(r.leasemq("group", "show", r.Name(), "-o", "json")), &group))
	return group.Topics[0].Open == 0 && group.Topics[0].Delayed == r.delayed
}

// expectOnly expects these bodies in any order, and that the group is done after them.
func (r *rig) expectOnly(want ...string) {
	r.Helper()
	var got []string
	for range want {
		got = append(got, string(r.take().Body))
	}
	for began := time.Now(); !r.isDone(); {
		if time.Since(began) > patience {
			r.Fatal("the group has messages that were not acked")
		}
		time.Sleep(500 * time.Millisecond)
	}
	for len(r.received) > 0 {
		got = append(got, string(r.take().Body))
	}
	slices.Sort(got)
	if slices.Sort(want); !slices.Equal(got, want) {
		r.Errorf("got %.20q, want %.20q", got, want)
	}
}

func (r *rig) expectDeadLetter() {
	r.Helper()
	if dead := r.leasemq("dlq", "list", "--all", "--group", r.Name()); !strings.Contains(dead, "1 dead letter") {
		r.Errorf("the dead letters are %s", dead)
	}
}

func (r *rig) leasemq(args ...string) string {
	r.Helper()
	output, err := exec.Command("leasemq", args...).CombinedOutput()
	if err != nil {
		r.Fatalf("leasemq %q: %v: %s", args, err, output)
	}
	return string(output)
}
