package bench

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/leasemq/leasemq/bench/internal/rig"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
)

const (
	keptPostponed = 5 * time.Hour   // the delay of released messages
	keptPatience  = 2 * time.Minute // the longest wait for the log to stop shrinking
)

// keptWorkload implements "leasemq bench kept".
type keptWorkload struct {
	released, delayed int // one in this many messages; 0 for none
	delay, retention  time.Duration
	still             time.Duration
	segment           int64
}

func (*keptWorkload) About() About {
	return About{
		Name: "kept", Short: "Measure how much log is kept when some jobs stay unfinished",
		Long: `Sends and consumes --messages messages at the same time. One in --given-back messages is released
with a five-hour delay, and the others are acked. One in --delayed messages is sent with a delay of
up to --delay.

Once the log has stopped shrinking, the report shows its size, the size of the unfinished messages,
and how many messages were copied forward. The peak size of the log is that of the second
half of the run.

The benchmark needs a short retention and small log files, so it requires --embedded.`,
	}
}

func (w *keptWorkload) Flags(f *Flags) {
	f.Settings.Embedded, f.Settings.Fsync, f.Settings.Messages, f.Settings.Size, f.Settings.Rate = true, "interval", 20_000, 2000, 5000
	w.segment = 16 << 20
	f.Share(brokerSettings...)
	f.Share("batch", "messages", "rate")
	f.IntVar(&w.released, "given-back", 6, "release one in this many messages; 0 releases none")
	f.IntVar(&w.delayed, "delayed", 0, "delay one in this many messages; 0 delays none")
	f.DurationVar(&w.delay, "delay", 20*time.Second, "maximum delay")
	f.DurationVar(&w.retention, "retention", time.Second, "retention of the broker")
	f.DurationVar(&w.still, "still", 12*time.Second,
		"how long the log must keep its size before it is measured; retention runs every 10 s")
	f.BytesVar(&w.segment, "segment-size", "size of the broker's log files")
}

func (*keptWorkload) summary(run *Run) (work, result string) {
	work = fmt.Sprintf("the size of the log after sends of %s, some of which stay unfinished", run.messagesPhrase(run.Batch))
	counters := run.report.Counters
	return work, fmt.Sprintf("the log keeps %.1f MB for %.1f MB of unfinished messages",
		float64(counters["log_bytes"])/1e6, float64(counters["unsettled_bytes"])/1e6)
}

// BrokerArgs returns the flags of the embedded broker.
func (w *keptWorkload) BrokerArgs() []string {
	return []string{"--retention", w.retention.String(), "--segment-size", fmt.Sprint(w.segment), "--snapshot-every", fmt.Sprint(w.segment / 2)}
}

func (w *keptWorkload) Run(ctx context.Context, run *Run) error {
	if !run.Embedded || run.Messages == 0 || run.Topics != 1 || w.released < 0 || w.delayed < 0 || w.delay <= 0 {
		return &SettingError{errors.New("--embedded is off, --topics is not 1, or --messages, --given-back, --delayed or --delay is too small")}
	}
	clients, err := run.dialAll(ctx, "leasemq bench kept", 2)
	if err != nil {
		return err
	}
	defer rig.CloseAll(clients)
	sessions, err := run.subscribe(ctx, clients[:1], run.topics(), run.Group, run.Queues)
	defer cleanUpGroup(ctx, clients[0], run.Group, sessions)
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
	var timer rig.SendTimer
	for sent := 0; ; {
		due, n := pace.next(time.Now(), run.Batch)
		if n == 0 {
			return nil
		}
		start, err := timer.Wait(ctx, due)
		if err != nil {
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
		record.Record(due, now.Sub(start), n)
		lane.End(now)
	}
}

// take pops each message once and acks or releases it. It returns the peak size of the log during the second half.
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
			if taken++; w.released > 0 && taken%uint64(w.released) == 0 {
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
			metrics, err := rig.FetchMetrics(ctx, c)
			if err != nil {
				return 0, err
			}
			most = max(most, rig.LogBytes(metrics))
		}
	}
	return most, nil
}

// report waits until the log stops shrinking, and then adds its size to the report.
func (w *keptWorkload) report(ctx context.Context, run *Run, c *client.Client, most uint64) error {
	var metrics map[string]uint64
	least := ^uint64(0)
	for began, changed := time.Now(), time.Now(); time.Since(changed) < w.retention+w.still && time.Since(began) < keptPatience; {
		var err error
		if metrics, err = rig.FetchMetrics(ctx, c); err != nil {
			return err
		}
		if n := rig.LogBytes(metrics); n < least {
			least, changed = n, time.Now()
		}
		if err := rig.Sleep(ctx, time.Second/4); err != nil {
			return err
		}
	}
	run.Count("log_bytes_most", max(most, rig.LogBytes(metrics)))
	run.Count("log_bytes", rig.LogBytes(metrics))
	run.Count("log_segments", metrics["log_segments"])
	run.Count("unsettled_bytes", metrics["messages_unsettled"]*uint64(codec.Padded(recordHeadBytes+run.Size)))
	run.Count("messages_copied_forward", metrics["messages_copied_forward"])
	return nil
}
