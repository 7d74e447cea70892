package bench

import (
	"context"
	"fmt"
	"time"
)

// e2eWorkload implements "leasemq bench e2e".
type e2eWorkload struct{ h handling }

func (*e2eWorkload) About() About {
	return About{
		Name: "e2e", Short: "Measure the latency from send to handler at a fixed rate",
		Long: `Sends at a fixed rate, even if the answers are slow, while consumers (client.Consumer) handle the
messages. Latency is the time from a message's send until its handler starts. A send that a stall
has held up counts from its scheduled time. Every message is numbered and verified, and the report
counts those that were lost, damaged, handled twice or acked twice.`,
	}
}

func (w *e2eWorkload) Flags(f *Flags) {
	f.Settings.Rate, f.Settings.Duration, f.Settings.WarmUp = 20_000, 10*time.Second, time.Second
	f.Share(brokerSettings...)
	f.Share("producers", "consumers", "rate", "duration", "warm-up")
	f.shareMessages()
	w.h.patience = 30 * time.Second
	f.BoolVar(&w.h.ordered, "ordered", false, "handle the messages of each key one at a time, in order")
	f.IntVar(&w.h.workers, "workers", 64, "number of concurrent handlers per consumer")
	f.IntVar(&w.h.prefetch, "prefetch", 64, "number of messages that each consumer prefetches")
}

func (*e2eWorkload) summary(run *Run) (work, result string) {
	work = fmt.Sprintf("the time from send to handler for %s %s", run.messagesPhrase(1), run.pacePhrase())
	return work, run.resultPhrase("send_to_handler")
}

func (w *e2eWorkload) Run(ctx context.Context, run *Run) error { return run.load(ctx, w.h) }
