package bench

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/bench/rig"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

// sendWorkload implements "leasemq bench send".
type sendWorkload struct {
	flags                   FlagSet
	fresh, keys, encodeOnce bool
}

func (*sendWorkload) About() About {
	return About{
		Name: "send", Short: "Measure sends at full speed or at a fixed rate",
		Long: `Sends batches (Producer.SendBatch) over several connections. Latency is the time from a call until
its answer. With --rate, a call that a stall has held up counts from its scheduled time.

If the broker answers before it flushes, the clock runs until the last message is on disk, and the
report also shows the rate of answers. The report includes the round-trip time of heartbeats.`,
	}
}

func (w *sendWorkload) Flags(f *Flags) {
	w.flags = f.FlagSet
	f.Settings.Window, f.Settings.Duration = 8, 5*time.Second
	f.Share(brokerSettings...)
	f.Share("batch", "producers", "window", "rate", "duration", "messages", "warm-up", "leases")
	f.shareMessages()
	f.BoolVar(&w.encodeOnce, "encode-once", false,
		"encode one batch per sender and send it again and again, which leaves out most of the client's work")
	f.BoolVar(&w.fresh, "fresh-producers", false,
		"use a new producer for each request, as separate runs of 'leasemq send' do")
	f.BoolVar(&w.keys, "unique-keys", false, "give each message its own unique key")
}

func (*sendWorkload) summary(run *Run) (work, result string) {
	work = fmt.Sprintf("sends of %s over %s %s", run.messagesPhrase(run.Batch), plural(run.Producers, "connection"), run.pacePhrase())
	return work, run.resultPhrase("send")
}

func (w *sendWorkload) Run(ctx context.Context, run *Run) error {
	if run.Messages > 0 && !w.flags.Changed("duration") {
		run.Duration = 0 // --messages alone sets no time limit
	}
	if run.Messages == 0 && run.Duration == 0 {
		return &SettingError{errors.New("--duration or --messages is needed")}
	}
	if err := run.useSource(0); err != nil {
		return err
	}
	run.source.uniqueKeys = w.keys
	run.doubtRepeats(run.Batch)
	hasUniqueKey := func(m client.Message) bool { return m.UniqueKey != "" }
	if w.encodeOnce && (w.keys || w.fresh || slices.ContainsFunc(run.FileMessages, hasUniqueKey)) {
		return &SettingError{errors.New("--encode-once repeats a request, so it does not go with unique keys or --fresh-producers")}
	}
	lane := run.Lane("send", true)
	clients, err := run.dialAll(ctx, "leasemq bench send", run.Producers)
	if err != nil {
		return err
	}
	defer rig.CloseAll(clients)
	s, err := run.newSending(ctx, clients, lane)
	if err != nil {
		return err
	}
	for i, x := range s.senders {
		if w.encodeOnce {
			err = x.encodeOnce()
		} else if i == 0 {
			_, err = x.encode(x.topics[0]) // SendBatch would split a batch that is too large
		}
		if err != nil {
			return err
		}
		if w.fresh {
			x.client, x.options = clients[i/run.Window], run.producerOptions()
		}
	}
	before := run.footprint(ctx, clients[0])
	err = run.besideHeartbeats(ctx, clients[0], func() error {
		if err := run.sendPaced(ctx, s); err != nil {
			return err
		}
		return run.flush(ctx, clients[0], lane)
	})
	if err == nil {
		run.reportBytes(ctx, clients[0], before, s.sent.Load(), 0)
	}
	if err == nil && (w.fresh || w.keys) {
		var metrics map[string]uint64
		metrics, err = rig.FetchMetrics(ctx, clients[0])
		run.Count("producers", metrics["producers"])
		run.Count("unique_keys", metrics["unique_keys"])
	}
	return err
}

// sending is a set of goroutines that send batches and record them in one lane.
type sending struct {
	lane    *Lane
	source  *source
	senders []*sender
	sent    atomic.Uint64 // acknowledged, the warm-up included
	first   rig.FirstError
}

// sender is one of the Window goroutines of a producer.
type sender struct {
	run      *sending
	producer *client.Producer
	record   *Recorder
	topics   []string
	encoded  []*client.EncodedBatch // if set, one for each topic, which is sent instead of new messages
	turn     int
	messages []*client.Message
	results  []client.SendResult

	client  *client.Client // if set, each request uses a new producer of this client
	options client.ProducerOptions
}

// newSending creates the topics and prepares Window senders per client. If the run has no source, each request is encoded
// once and then sent repeatedly.
func (run *Run) newSending(ctx context.Context, clients []*client.Client, lane *Lane) (*sending, error) {
	for _, topic := range run.topics() {
		if err := run.needTopic(ctx, clients[0], topic, run.Queues); err != nil {
			return nil, err
		}
	}
	s := &sending{lane: lane, source: run.source}
	if s.source == nil {
		s.source = &source{messages: run.randomMessages(run.Size, run.Batch)}
	}
	s.source.toShard = isShard(ctx, clients[0])
	senders := len(clients) * run.Window
	for i, c := range clients {
		p := c.Producer(run.producerOptions())
		for j := range run.Window {
			x := &sender{run: s, producer: p, record: lane.Recorder(), results: make([]client.SendResult, 0, run.Batch)}
			for range run.Batch {
				x.messages = append(x.messages, new(client.Message))
			}
			x.topics = shareOf(run.topics(), i*run.Window+j, senders)
			if run.source == nil {
				if err := x.encodeOnce(); err != nil {
					return nil, err
				}
			}
			s.senders = append(s.senders, x)
		}
	}
	return s, nil
}

func isShard(ctx context.Context, c *client.Client) bool {
	shards, _ := plumbing.ShowShards(ctx, c) // the server of "bench ceiling" has no list
	return len(shards.Names) > 0
}

// encodeOnce prepares the requests that the sender then repeats.
func (x *sender) encodeOnce() error {
	for _, topic := range x.topics {
		encoded, err := x.encode(topic)
		if err != nil {
			return err
		}
		x.encoded = append(x.encoded, encoded)
	}
	return nil
}

// encode returns a request with a whole batch of new messages.
func (x *sender) encode(topic string) (*client.EncodedBatch, error) {
	x.run.source.take(x.messages...)
	encoded, err := x.producer.Encode(topic, x.messages)
	if err != nil {
		return nil, fmt.Errorf("bench: a request of %d messages of %d bytes: %w", len(x.messages), x.run.lane.size, err)
	}
	return encoded, nil
}

// shareOf returns the topics of worker i of n: one topic if there are at least as many workers as topics, and otherwise
// every n-th topic.
func shareOf(topics []string, i, n int) (share []string) {
	if n >= len(topics) {
		return []string{topics[i%len(topics)]}
	}
	for ; i < len(topics); i += n {
		share = append(share, topics[i])
	}
	return share
}

// run sends the messages that p schedules, and returns the first error of a sender. The lane's clock stops at the last
// answer or at p.end, whichever is later.
func (s *sending) run(ctx context.Context, p *pacer) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var working sync.WaitGroup
	for _, x := range s.senders {
		working.Go(func() {
			if err := x.work(ctx, p); err != nil && ctx.Err() == nil {
				s.first.Set(fmt.Errorf("bench: send: %w", err))
				cancel() // a rate that includes failures is meaningless
			}
		})
	}
	working.Wait()
	if err := s.first.Get(); err != nil {
		return err
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	s.lane.End(p.end())
	return nil
}

// work sends one request at a time until p has no more messages.
func (x *sender) work(ctx context.Context, p *pacer) error {
	ended := time.Time{}
	defer func() { x.run.lane.End(ended) }()
	var timer rig.SendTimer
	for now := time.Now(); ; {
		due, n := p.next(now, len(x.messages))
		if n == 0 {
			return nil
		}
		start := due
		if p.rate > 0 {
			var err error
			if start, err = timer.Wait(ctx, due); err != nil {
				return err
			}
		}
		if ctx.Err() != nil {
			return nil
		}
		if err := x.send(ctx, n); err != nil {
			if ctx.Err() == nil {
				x.record.Fail(n)
			}
			return err
		}
		now = time.Now()
		x.record.Record(due, now.Sub(start), n)
		x.run.sent.Add(uint64(n))
		ended = now
	}
}

// send sends n messages to the next topic, and waits for the answer.
func (x *sender) send(ctx context.Context, n int) (err error) {
	i := x.turn
	x.turn = (i + 1) % len(x.topics)
	if x.client != nil {
		x.producer = x.client.Producer(x.options)
	}
	if x.encoded != nil && n == len(x.messages) {
		x.results, err = x.producer.SendEncoded(ctx, x.encoded[i], x.results[:0])
		return err
	}
	x.run.source.take(x.messages[:n]...)
	_, err = x.producer.SendBatch(ctx, x.topics[i], x.messages[:n])
	return err
}

// fill sends messages at full speed over new connections, and waits until they are on disk if flushed is set. It
// records nothing in the run's lanes.
func (run *Run) fill(ctx context.Context, connections int, messages uint64, flushed bool) (Rate, error) {
	clients, err := run.dialAll(ctx, "leasemq bench fill", connections)
	if err != nil {
		return Rate{}, err
	}
	defer rig.CloseAll(clients)
	load := &Run{Settings: run.Settings, source: run.source}
	messagesPerFrame := max(protocol.MaxFrameBytes/2/max(run.Size, 1), 1)
	load.Window, load.Batch = rig.FillWindow, min(max(run.Batch, rig.FillBatch), messagesPerFrame)
	if run.fillsSingly {
		load.Window, load.Batch = max(min(singleSenders/connections, messagesPerFrame), rig.FillWindow), 1
	}
	lane := newLane("fill", run.Size)
	s, err := load.newSending(ctx, clients, lane)
	if err != nil {
		return Rate{}, err
	}
	began := time.Now()
	lane.begin(began)
	if err := s.run(ctx, newPacer(began, time.Time{}, 0, messages)); err != nil {
		return lane.rate(), err
	}
	if flushed {
		if _, err := run.flushedBy(ctx, clients[0]); err != nil && !errors.Is(err, errNoFlush) {
			return lane.rate(), err
		}
	}
	return lane.rate(), nil
}

// SendOptions configure Send.
type SendOptions struct {
	Target
	Topic     string // created with Queues queues if it is missing
	Queues    int
	Size      int // bytes per body
	Batch     int // the minimum number of messages per request
	Producers int // connections
	Messages  uint64
}

// Send sends o.Messages messages at full speed.
func Send(ctx context.Context, o SendOptions) (Rate, error) {
	run := &Run{Settings: DefaultSettings(), Target: o.Target}
	run.Topic, run.Queues, run.Size, run.Batch = o.Topic, o.Queues, o.Size, o.Batch
	return run.fill(ctx, o.Producers, o.Messages, false)
}
