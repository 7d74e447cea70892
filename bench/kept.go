package bench

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
)

const (
	keptPostponed = 5 * time.Hour   // for how long messages are given back
	keptPatience  = 2 * time.Minute // for how long the log may get shorter in the end
)

// keptWorkload is `bench kept`.
type keptWorkload struct {
	givenBack, delayed int // one message of so many; 0: none
	delay, retention   time.Duration
	still              time.Duration
	segment            int64
}

func (*keptWorkload) About() About {
	return About{
		Name: "kept", Short: "Settle most messages and not all, and look how much log is kept",
		Long: `Sends --messages and takes them at the same time. One of --given-back is given back for five hours; the others are acked. One of --delayed
is sent with a delay of up to --delay. When all were taken, and the log gets no shorter, the report has its length, that of the messages in it
that are not settled, and how many were copied to the end of the log. log_bytes_most is its greatest length in the second half of the messages.

The broker has a short retention and small log files, so it has to be one of its own (--embedded).`,
	}
}

func (w *keptWorkload) Flags(f *Flags) {
	f.Settings.Embedded, f.Settings.Fsync, f.Settings.Messages, f.Settings.Size, f.Settings.Rate = true, "interval", 20_000, 2000, 5000
	w.segment = 16 << 20
	f.Share(brokerSettings...)
	f.Share("batch", "messages", "rate")
	f.IntVar(&w.givenBack, "given-back", 6, "one message of so many is given back; 0: none")
	f.IntVar(&w.delayed, "delayed", 0, "one message of so many is delayed; 0: none")
	f.DurationVar(&w.delay, "delay", 20*time.Second, "the longest of these delays")
	f.DurationVar(&w.retention, "retention", time.Second, "of the broker")
	f.DurationVar(&w.still, "still", 12*time.Second, "how long the log has to stay as it is, until its length is taken; the broker looks every 10 s what can go")
	f.BytesVar(&w.segment, "segment-size", "of the broker")
}

// BrokerArgs are the flags of the embedded broker.
func (w *keptWorkload) BrokerArgs() []string {
	return []string{"--retention", w.retention.String(), "--segment-size", fmt.Sprint(w.segment), "--snapshot-every", fmt.Sprint(w.segment / 2)}
}

func (w *keptWorkload) Run(ctx context.Context, run *Run) error {
	if !run.Embedded || run.Messages == 0 || run.Topics != 1 || w.givenBack < 0 || w.delayed < 0 || w.delay <= 0 {
		return &SettingError{errors.New("--embedded is off, --topics is not 1, or --messages, --given-back, --delayed or --delay is too small")}
	}
	clients, err := run.dialAll(ctx, "leasemq bench kept", 2)
	if err != nil {
		return err
	}
	defer closeAll(clients)
	sessions, err := subscribe(ctx, clients[:1], run.topics(), run.Group, run.Queues)
	defer leave(ctx, clients[0], run.Group, sessions)
	if err != nil {
		return err
	}
	lane := run.Lane("send", true)
	run.Begin(0)
	sent := make(chan error, 1)
	go func() { sent <- w.send(ctx, run, clients[1].Producer(run.producerOptions()), lane) }()
	most, err := w.take(ctx, run, clients[0], sessions[0], sent)
	if err != nil {
		return err
	}
	return w.report(ctx, run, clients[0], most)
}

func (w *keptWorkload) send(ctx context.Context, run *Run, p *client.Producer, lane *Lane) error {
	record, pace, body := lane.Recorder(), run.pacer(), run.body(run.Size, 1)
	for sent := 0; ; {
		due, n := pace.next(time.Now(), run.Batch)
		if n == 0 {
			return nil
		}
		if err := sleep(ctx, time.Until(due)); err != nil {
			return err
		}
		messages := make([]*client.Message, n)
		for i := range messages {
			messages[i] = &client.Message{Body: body}
			if sent++; w.delayed > 0 && sent%w.delayed == 0 {
				messages[i].Delay = rand.N(w.delay)
			}
		}
		if _, err := p.SendBatch(ctx, run.Topic, messages); err != nil {
			return fmt.Errorf("bench: send: %w", err)
		}
		now := time.Now()
		record.Record(due, now.Sub(due), n)
		lane.End(now)
	}
}

// take takes each message once, and gives the greatest length of the log since half of them were taken.
func (w *keptWorkload) take(ctx context.Context, run *Run, c *client.Client, s *client.Session, sent <-chan error) (most uint64, err error) {
	looked := time.Now()
	for taken := uint64(0); taken < run.Messages; {
		select {
		case err := <-sent:
			if sent = nil; err != nil {
				return 0, err
			}
		default:
		}
		batch, err := s.Pop(ctx, client.PopOptions{Topic: run.Topic, Max: 256, Await: time.Second})
		if err != nil {
			return 0, fmt.Errorf("bench: pop: %w", err)
		}
		var done []*client.Delivery
		var back []client.Change
		for _, d := range batch.Deliveries {
			if taken++; w.givenBack > 0 && taken%uint64(w.givenBack) == 0 {
				back = append(back, client.Change{Delivery: d, Cause: client.CausePostponed, Invisible: keptPostponed})
			} else {
				done = append(done, d)
			}
		}
		if len(done) > 0 {
			_, err = s.Ack(ctx, done...)
		}
		if len(back) > 0 && err == nil {
			_, err = s.ChangeInvisible(ctx, back)
		}
		if err != nil {
			return 0, fmt.Errorf("bench: ack: %w", err)
		}
		if taken > run.Messages/2 && time.Since(looked) > time.Second/4 {
			looked = time.Now()
			figures, err := figuresOf(ctx, c)
			if err != nil {
				return 0, err
			}
			most = max(most, logBytes(figures))
		}
	}
	return most, nil
}

// logBytes is the length of the log.
func logBytes(figures map[string]uint64) uint64 {
	return figures["log_appended"] - figures["log_first"]
}

// report waits until the log gets no shorter.
func (w *keptWorkload) report(ctx context.Context, run *Run, c *client.Client, most uint64) error {
	var figures map[string]uint64
	least := ^uint64(0)
	for began, changed := time.Now(), time.Now(); time.Since(changed) < w.retention+w.still && time.Since(began) < keptPatience; {
		var err error
		if figures, err = figuresOf(ctx, c); err != nil {
			return err
		}
		if n := logBytes(figures); n < least {
			least, changed = n, time.Now()
		}
		if err := sleep(ctx, time.Second/4); err != nil {
			return err
		}
	}
	run.Count("log_bytes_most", max(most, logBytes(figures)))
	run.Count("log_bytes", logBytes(figures))
	run.Count("log_segments", figures["log_segments"])
	run.Count("unsettled_bytes", figures["messages_unsettled"]*uint64(codec.Padded(recordHeadBytes+run.Size)))
	run.Count("messages_copied_forward", figures["messages_copied_forward"])
	return nil
}
