package bench

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/bench/rig"
	"github.com/leasemq/leasemq/protocol"
)

const (
	// unreadPops and unreadPeeks are the numbers of requests per silent client. Their answers exceed what the broker
	// buffers.
	unreadPops, unreadPeeks = 64, 4
	// unreadBacklog is the total size of the bodies that each silent client could receive.
	unreadBacklog = 32 << 20
	// unreadReceive is the size of a silent client's socket receive buffer.
	unreadReceive = 64 << 10
	// besideRate is the messages per second of the client that reads its answers.
	besideRate = 100
	// newcomerRate is how many new clients per second connect and pop a message.
	newcomerRate = 10
	// besideBytes is the body size for both of these.
	besideBytes = 1024
)

// unreadWorkload implements "leasemq bench unread".
type unreadWorkload struct {
	silent  int
	waiting bool
}

func (*unreadWorkload) About() About {
	return About{
		Name: "unread", Short: "Measure how clients that never read affect other clients",
		Long: `Fills a topic. Many clients, each in its own group, then request all of its messages and never read
the answers. The report shows the effect on other clients: the round-trip time of heartbeats, the
latency from send to pop, and how long a new client waits for its first message. It also shows the
broker's memory. The other clients use the topics TOPIC-live and TOPIC-new.`,
	}
}

func (w *unreadWorkload) Flags(f *Flags) {
	f.Settings.Size, f.Settings.Duration = 16<<10, 10*time.Second
	f.Share(brokerSettings...)
	f.Share("duration")
	f.IntVar(&w.silent, "silent", 200, "number of clients that never read")
	f.BoolVar(&w.waiting, "waiting", false, "let these clients pop first, and fill the topic while their pops wait")
}

func (w *unreadWorkload) summary(run *Run) (work, result string) {
	work = fmt.Sprintf("the latency of healthy clients beside %s whose answers of %d-byte messages stay unread",
		plural(w.silent, "client"), run.Size)
	return work, run.resultPhrase("send_to_pop")
}

func (w *unreadWorkload) Run(ctx context.Context, run *Run) error {
	switch {
	case w.silent < 0 || w.silent > 5000:
		return &SettingError{fmt.Errorf("--silent %d: 0 to 5000 are legal", w.silent)}
	case run.Size < 1024:
		return &SettingError{fmt.Errorf("--size %d: at least 1024 bytes", run.Size)}
	case run.Duration == 0:
		return &SettingError{errors.New("--duration must be above 0")}
	}
	clients, err := run.dialAll(ctx, "leasemq bench unread", 2)
	if err != nil {
		return err
	}
	defer rig.CloseAll(clients)
	fill := func() error {
		_, err := run.fill(ctx, 1, unreadBacklog/uint64(run.Size), true)
		return err
	}
	if w.waiting {
		err = run.needTopic(ctx, clients[0], run.Topic, run.Queues)
	} else {
		err = fill()
	}
	if err != nil {
		return err
	}
	sessions := make([]*client.Session, w.silent)
	for i := range sessions {
		group := fmt.Sprintf("%s-silent-%d", run.Group, i)
		if sessions[i], err = clients[0].Register(ctx, group, client.RegisterOptions{Create: true}); err != nil {
			return fmt.Errorf("bench: group %s: %w", group, err)
		}
		defer cleanUpGroup(ctx, clients[0], group, sessions[i:i+1])
	}
	var others []*beside
	for _, newcomer := range []bool{false, true} {
		b, err := run.newBeside(ctx, clients[1], newcomer)
		if err != nil {
			return err
		}
		defer cleanUpGroup(ctx, clients[1], b.group, []*client.Session{b.session})
		others = append(others, b)
	}
	err = run.besideHeartbeats(ctx, clients[1], func() error {
		// The other clients already run while the silent ones connect. That is the worst phase, and may last for the
		// whole run.
		working, ctx := errgroup.WithContext(ctx)
		for _, b := range others {
			working.Go(func() error { return b.work(ctx, run.until()) })
		}
		var conns []net.Conn
		working.Go(func() error {
			for _, s := range sessions {
				conn, err := run.askOnly(ctx, run.Topic, s.ID())
				if err != nil {
					return err
				}
				conns = append(conns, conn)
			}
			if w.waiting {
				return fill()
			}
			return nil
		})
		err := working.Wait()
		for _, conn := range conns {
			conn.Close()
		}
		return err
	})
	if metrics, statsErr := rig.FetchMetrics(ctx, clients[1]); statsErr == nil {
		run.Count("connections_cut", metrics["connections_cut_unread"])
	}
	return err
}

// askOnly connects and requests messages of a topic, but never reads the answers.
func (run *Run) askOnly(ctx context.Context, topic string, session uint64) (net.Conn, error) {
	h, err := run.Target.DialFrameConn(ctx)
	if err != nil {
		return nil, err
	}
	// All sockets of a machine share a memory limit, which these clients could otherwise exhaust for the broker.
	if err := h.socket().SetReadBuffer(unreadReceive); err != nil {
		h.conn.Close()
		return nil, fmt.Errorf("bench: a client that does not read: %w", err)
	}
	h.out = h.out[:0]
	add := func(op protocol.Opcode, body func([]byte) []byte) {
		h.id++
		at := len(h.out)
		h.out = body(protocol.BeginFrame(h.out, protocol.Header{Opcode: op, RequestID: h.id}))
		protocol.EndFrame(h.out, at)
	}
	peek := protocol.PeekRequest{Topic: topic, Max: protocol.MaxPeekMessages}
	pop := protocol.PopRequest{Session: session, Topic: topic, Max: protocol.MaxPopMessages, AwaitMs: 60_000}
	add(protocol.OpPeek, peek.Append)
	for range unreadPops {
		add(protocol.OpPop, pop.Append)
	}
	for range unreadPeeks - 1 { // after the pops, or the broker would never reach those
		add(protocol.OpPeek, peek.Append)
	}
	if _, err := h.conn.Write(h.out); err != nil {
		h.conn.Close()
		return nil, fmt.Errorf("bench: a client that does not read: %w", err)
	}
	return h.conn, nil
}

// beside is a well-behaved client that sends and pops one message at a time.
type beside struct {
	run          *Run
	topic, group string
	newcomer     bool // a new client connects to pop each message
	rate         int
	producer     *client.Producer
	session      *client.Session
	lane         *Lane
	record       *Recorder
}

func (run *Run) newBeside(ctx context.Context, c *client.Client, newcomer bool) (*beside, error) {
	name, suffix, rate := "send_to_pop", "-live", besideRate
	if newcomer {
		name, suffix, rate = "new_client", "-new", newcomerRate
	}
	b := &beside{run: run, topic: run.Topic + suffix, group: run.Group + suffix, newcomer: newcomer, rate: rate}
	sessions, err := run.subscribe(ctx, []*client.Client{c}, []string{b.topic}, b.group, run.Queues)
	if err != nil {
		return nil, err
	}
	b.producer, b.session = c.Producer(run.producerOptions()), sessions[0]
	b.lane = run.Lane(name, !newcomer)
	b.lane.size = besideBytes
	b.record = b.lane.Recorder()
	return b, nil
}

func (b *beside) work(ctx context.Context, until time.Time) error {
	pace := newPacer(time.Now(), time.Time{}, b.rate, 0)
	var timer rig.SendTimer
	for first := true; ; first = false {
		due, _ := pace.next(time.Now(), 1)
		if due.After(until) && !first {
			return nil
		}
		start, err := timer.Wait(ctx, due)
		if err != nil {
			return ctx.Err()
		}
		if _, err := b.producer.Send(ctx, &client.Message{Topic: b.topic, Body: make([]byte, besideBytes)}); err != nil {
			return fmt.Errorf("bench: send: %w", err)
		}
		if err := b.take(ctx, start); err != nil {
			return err
		}
	}
}

// take pops and acks one message, and records its latency since start.
func (b *beside) take(ctx context.Context, start time.Time) error {
	session := b.session
	if b.newcomer {
		clients, err := b.run.dialAll(ctx, "leasemq bench unread", 1)
		if err != nil {
			return err
		}
		defer rig.CloseAll(clients)
		if session, err = clients[0].Register(ctx, b.group, client.RegisterOptions{}); err != nil {
			return fmt.Errorf("bench: group %s: %w", b.group, err)
		}
		defer session.Close(ctx)
	}
	batch, err := session.Pop(ctx, client.PopOptions{Topic: b.topic, Max: 1, Await: 30 * time.Second})
	if err != nil {
		return fmt.Errorf("bench: pop of what was sent: %w", err)
	}
	if len(batch.Deliveries) != 1 {
		return fmt.Errorf("bench: pop of what was sent: %d messages", len(batch.Deliveries))
	}
	now := time.Now()
	b.record.Record(start, now.Sub(start), 1)
	b.lane.End(now)
	if _, err := session.Ack(ctx, batch.Deliveries...); err != nil {
		return fmt.Errorf("bench: ack: %w", err)
	}
	return nil
}
