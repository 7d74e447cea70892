package bench

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

const (
	// unreadPops and unreadPeeks are the requests of each client that does not read: more than the broker keeps
	// answers of.
	unreadPops, unreadPeeks = 64, 4
	// unreadBacklog is the bytes of bodies that each of them could have.
	unreadBacklog = 32 << 20
	// unreadReceive is what the system keeps for each of them.
	unreadReceive = 64 << 10
	// besideRate is how many messages a second the client sends and takes that reads.
	besideRate = 100
	// besideBytes is the size of their bodies.
	besideBytes = 1024
)

// unreadWorkload is `bench unread`.
type unreadWorkload struct{ silent int }

func (*unreadWorkload) About() About {
	return About{
		Name: "unread", Short: "Ask for large answers and read none of them, beside a client that works",
		Long: `Fills a topic. Then many clients, each of a group of its own, ask for all of it and read nothing. Reported is what others notice: the
round trips of heartbeats, and how long a message takes from its send until a pop has it. The broker's memory is in the report, too.`,
	}
}

func (w *unreadWorkload) Flags(f *Flags) {
	f.Settings.Size, f.Settings.Duration = 16<<10, 10*time.Second
	f.Share(brokerSettings...)
	f.Share("duration")
	f.IntVar(&w.silent, "silent", 200, "clients that ask and do not read")
}

func (w *unreadWorkload) Run(ctx context.Context, run *Run) error {
	if w.silent < 0 || w.silent > 5000 || run.Duration == 0 || run.Size < 1024 {
		return &SettingError{errors.New("--silent is out of range, or --duration or --size is too small")}
	}
	clients, err := run.dialAll(ctx, "leasemq bench unread", 2)
	if err != nil {
		return err
	}
	defer closeAll(clients)
	if _, err := run.fill(ctx, 1, unreadBacklog/uint64(run.Size), true); err != nil {
		return err
	}
	sessions := make([]*client.Session, w.silent)
	for i := range sessions {
		group := fmt.Sprintf("%s-silent-%d", run.Group, i)
		if sessions[i], err = clients[0].Register(ctx, group, client.RegisterOptions{Create: true}); err != nil {
			return fmt.Errorf("bench: group %s: %w", group, err)
		}
		defer leave(ctx, clients[0], group, sessions[i:i+1])
	}
	full := run.Topic
	run.Topic += "-live"
	beside, err := run.newBeside(ctx, clients[1])
	if err != nil {
		return err
	}
	defer leave(ctx, clients[1], run.Group, []*client.Session{beside.session})
	err = run.besideHeartbeats(ctx, clients[1], func() error {
		// It works while the others connect: that is the worst time, and may be all of the run.
		working, stop := context.WithCancel(ctx)
		defer stop()
		worked := make(chan error, 1)
		go func() { worked <- beside.work(working, run.until()) }()
		for _, s := range sessions {
			conn, err := run.askOnly(ctx, full, s.ID())
			if err != nil {
				stop()
				<-worked
				return err
			}
			defer conn.Close()
		}
		return <-worked
	})
	if figures, statsErr := figuresOf(ctx, clients[1]); statsErr == nil {
		run.Count("connections_cut", figures["connections_cut_unread"])
	}
	return err
}

// askOnly connects, and asks for messages of a topic without reading the answers.
func (run *Run) askOnly(ctx context.Context, topic string, session uint64) (net.Conn, error) {
	h, err := run.dialHeart(ctx)
	if err != nil {
		return nil, err
	}
	// The system has a limit of memory for all sockets: on one machine these clients would take it from the broker.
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
	for range unreadPeeks {
		add(protocol.OpPeek, peek.Append)
	}
	pop := protocol.PopRequest{Session: session, Topic: topic, Max: protocol.MaxPopMessages, AwaitMs: 60_000}
	for range unreadPops {
		add(protocol.OpPop, pop.Append)
	}
	if _, err := h.conn.Write(h.out); err != nil {
		h.conn.Close()
		return nil, fmt.Errorf("bench: a client that does not read: %w", err)
	}
	return h.conn, nil
}

// beside sends messages and takes them, one at a time.
type beside struct {
	topic    string
	producer *client.Producer
	session  *client.Session
	lane     *Lane
	record   *Recorder
}

func (run *Run) newBeside(ctx context.Context, c *client.Client) (*beside, error) {
	sessions, err := subscribe(ctx, []*client.Client{c}, run.topics(), run.Group, run.Queues)
	if err != nil {
		return nil, err
	}
	lane := run.Lane("send_to_pop", true)
	lane.size = besideBytes
	return &beside{run.Topic, c.Producer(run.producerOptions()), sessions[0], lane, lane.Recorder()}, nil
}

func (b *beside) work(ctx context.Context, until time.Time) error {
	pace := newPacer(time.Now(), time.Time{}, besideRate, 0)
	for first := true; ; first = false {
		due, _ := pace.next(time.Now(), 1)
		if due.After(until) && !first {
			return nil
		}
		if wait := time.Until(due); wait > 0 && sleep(ctx, wait) != nil {
			return ctx.Err()
		}
		if _, err := b.producer.Send(ctx, &client.Message{Topic: b.topic, Body: make([]byte, besideBytes)}); err != nil {
			return fmt.Errorf("bench: send: %w", err)
		}
		batch, err := b.session.Pop(ctx, client.PopOptions{Topic: b.topic, Max: 1, Await: 30 * time.Second})
		if err != nil || len(batch.Deliveries) != 1 {
			return fmt.Errorf("bench: pop of what was sent: %d messages, %w", len(batch.Deliveries), err)
		}
		now := time.Now()
		b.record.Record(due, now.Sub(due), 1)
		b.lane.End(now)
		if _, err := b.session.Ack(ctx, batch.Deliveries...); err != nil {
			return fmt.Errorf("bench: ack: %w", err)
		}
	}
}
