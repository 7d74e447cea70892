package grpcapi

import (
	"context"
	"strings"
	"sync"
	"time"

	"github.com/leasemq/leasemq/internal/gateway/bridge"
	"github.com/leasemq/leasemq/internal/gateway/wire"
)

// maxProducerTopics limits the topics that the gateway remembers for one producer.
const maxProducerTopics = 1024

// checkSuffix ends the transaction id in a check. Clients repeat the id, so it identifies the answer to a check.
const checkSuffix = "-check"

func (g *Gateway) endTransaction(ctx context.Context, c caller, r *wire.EndTransactionRequest) (reply, error) {
	topic, err := topicName(r.Topic)
	if err != nil {
		return nil, err
	}
	transaction, fromCheck := strings.CutSuffix(r.Transaction, checkSuffix)
	id, err := bridge.ParseTransaction(transaction)
	if err != nil {
		return nil, err
	}
	commit := r.Decision == wire.EndTransactionRequest_COMMIT
	if !commit && r.Decision != wire.EndTransactionRequest_ROLL_BACK {
		return replyOK, nil // the producer does not know yet, and will be asked again
	}
	return replyOK, c.EndTransaction(ctx, topic, id, commit, fromCheck)
}

type producerKey struct {
	upstream *bridge.Upstream
	id       string
}

type producer struct {
	stream *telemetryStream
	topics map[string]bool
}

// producerTable has the producers with a telemetry stream to this gateway, and the topics that they use.
type producerTable struct {
	mu  sync.Mutex
	all map[producerKey]*producer
}

func (t *producerTable) add(s *telemetryStream, topics []*wire.Name) {
	t.mu.Lock()
	key := producerKey{s.Upstream, s.id}
	if t.all[key] == nil {
		t.all[key] = &producer{topics: map[string]bool{}}
	}
	t.all[key].stream = s
	t.mu.Unlock()
	for _, topic := range topics {
		if name, err := topicName(topic); err == nil {
			t.addTopic(s.caller, name)
		}
	}
}

// addTopic notes a topic of the caller, if it is a producer. Its settings need not name all of its topics.
func (t *producerTable) addTopic(c caller, topic string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if p := t.all[producerKey{c.Upstream, c.id}]; p != nil && len(p.topics) < maxProducerTopics {
		p.topics[topic] = true
	}
}

func (t *producerTable) remove(s *telemetryStream) {
	t.mu.Lock()
	defer t.mu.Unlock()
	key := producerKey{s.Upstream, s.id}
	if p := t.all[key]; p != nil && p.stream == s {
		delete(t.all, key)
	}
}

func (t *producerTable) byTopic() map[bridge.UserTopic][]bridge.Producer {
	t.mu.Lock()
	defer t.mu.Unlock()
	streams := map[bridge.UserTopic][]bridge.Producer{}
	for key, p := range t.all {
		for name := range p.topics {
			topic := bridge.UserTopic{Upstream: key.upstream, Name: name}
			streams[topic] = append(streams[topic], p.stream)
		}
	}
	return streams
}

func (t *telemetryStream) Knows(m *bridge.Message) (knows, sent bool) {
	return m.ProducerGroup == "" && t.stillAuthenticated(), m.Sender == t.id
}

func (t *telemetryStream) Ask(ctx context.Context, m *bridge.Message, id bridge.Delayed, _ int) bool {
	check := &wire.Command_TransactionCheck{Message: toClient(m), Transaction: id.String() + checkSuffix}
	return t.enqueue(ctx, &wire.Command{Status: statusOK, Command: &wire.Command_Check{Check: check}}, time.Second)
}
