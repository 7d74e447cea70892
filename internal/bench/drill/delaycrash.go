package drill

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os/exec"
	"sync"
	"syscall"
	"time"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/bench/rig"
	"github.com/leasemq/leasemq/internal/system/clienthook"
)

// DelayCrashOptions configure DelayCrash.
type DelayCrashOptions struct {
	Program   string // the broker's binary
	Dir       string // data directory
	Duration  time.Duration
	Seed      uint64
	Say       func(string) // receives progress messages
	BrokerLog io.Writer    // receives the broker's log; may be nil
}

// DelayCrashReport is the result of DelayCrash.
type DelayCrashReport struct {
	Seed    uint64  `json:"seed"`
	Seconds float64 `json:"seconds"`
	Kills   int     `json:"kills"`
	Freezes int     `json:"freezes"`

	Sent       int `json:"sent"`    // acknowledged
	Unknown    int `json:"unknown"` // sends with an unknown outcome
	Delivered  int `json:"delivered"`
	Recalled   int `json:"recalled"`
	TooLate    int `json:"recalls_too_late"`
	Reschedule int `json:"rescheduled"`

	Lost        int    `json:"lost"`         // acknowledged, and neither delivered nor recalled
	Twice       int    `json:"twice"`        // stored at two positions
	Early       int    `json:"early"`        // delivered before the due time
	EarlyUs     int64  `json:"early_us"`     // the largest such error
	Raised      int    `json:"raised"`       // contradicted the answer to its recall
	LoopsLive   uint64 `json:"loops_live"`   // delivery loops at the end; must be 1
	Pending     uint64 `json:"left_pending"` // messages still delayed at the end
	MaxLateMs   int64  `json:"max_late_ms"`
	LogVerify   string `json:"log_verify"` // "ok", or its findings
	VerifyWrong bool   `json:"log_verify_failed"`
}

// Broken reports whether the broker has violated a guarantee.
func (r *DelayCrashReport) Broken() bool {
	return r.Lost+r.Twice+r.Early+r.Raised > 0 || r.LoopsLive != 1 || r.Pending > 0 || r.VerifyWrong
}

const (
	delayCrashTopic = "later"
	delayCrashEvery = 10 * time.Millisecond
	delayCrashMost  = 3 * time.Second // the maximum delay
	delayPatience   = time.Minute
)

// delayedSend records what is known about one message.
type delayedSend struct {
	due      time.Time // the earliest valid delivery time
	id       client.DelayedID
	acked    bool
	unknown  bool
	recalled bool // a recall was answered OK
	asked    bool // a recall is in flight, or its outcome is unknown
	late     bool // a recall or reschedule was refused as already delivered
	places   map[place]bool
}

type place struct {
	queue  int
	offset uint64
}

// delayCrash is the state of one DelayCrash.
type delayCrash struct {
	o      DelayCrashOptions
	report *DelayCrashReport
	broker *bench.Child
	starts int

	mu    sync.Mutex
	sends []*delayedSend
	rnd   *rand.Rand
	first rig.FirstError
}

// DelayCrash sends a delayed message every 10 ms, and recalls or reschedules some, while it freezes, kills and restarts
// the broker at random. In the end, every acknowledged message must have been recalled, or else delivered at exactly
// one position of a queue and not early.
func DelayCrash(ctx context.Context, o DelayCrashOptions) (report DelayCrashReport, err error) {
	began := time.Now()
	d := &delayCrash{o: o, report: &report, rnd: rand.New(rand.NewPCG(o.Seed, 1))}
	report.Seed = o.Seed
	if err := d.start(ctx, ""); err != nil {
		return report, err
	}
	defer func() { err = errors.Join(err, d.broker.Kill()) }()
	c, err := client.Dial(ctx, d.broker.Addr, rig.Quiet("leasemq crash delay"))
	if err != nil {
		return report, err
	}
	defer c.Close()
	if err := createPlainGroup(ctx, c, "workers"); err != nil {
		return report, err
	}
	consuming, stop := context.WithCancel(ctx)
	var consumers sync.WaitGroup
	for range 2 {
		consumers.Go(func() {
			k := c.Consumer("workers", delayCrashTopic, client.ConsumerOptions{Workers: 8, Create: true})
			if err := k.Run(consuming, d.handle); err != nil && consuming.Err() == nil {
				d.first.Set(fmt.Errorf("bench: consumer: %w", err))
			}
		})
	}
	var sending sync.WaitGroup
	until := time.Now().Add(o.Duration)
	sending.Go(func() { d.send(ctx, c, until) })
	err = d.disturb(ctx, until)
	sending.Wait()
	if err == nil {
		err = d.drain(ctx, c)
	}
	stop()
	consumers.Wait()
	if err = errors.Join(err, d.first.Get(), ctx.Err()); err != nil {
		return report, err
	}
	d.judge()
	if err := d.broker.Stop(delayPatience); err != nil {
		return report, err
	}
	report.LogVerify, report.VerifyWrong = verifyLog(ctx, o.Program, o.Dir)
	report.Seconds = time.Since(began).Seconds()
	return report, nil
}

func (d *delayCrash) say(format string, args ...any) {
	if d.o.Say != nil {
		d.o.Say(fmt.Sprintf(format, args...))
	}
}

// start starts the broker on addr, or on a free port if addr is empty.
func (d *delayCrash) start(ctx context.Context, addr string) (err error) {
	ctx, cancel := context.WithTimeout(ctx, rig.StartPatience)
	defer cancel()
	d.broker, err = bench.StartChild(ctx, bench.ChildOptions{Program: d.o.Program, Dir: d.o.Dir, Listen: addr, Log: d.o.BrokerLog, Args: brokerArgs(d.starts)})
	d.starts++
	return err
}

// disturb freezes, kills and restarts the broker.
func (d *delayCrash) disturb(ctx context.Context, until time.Time) error {
	random := rand.New(rand.NewPCG(d.o.Seed, 2))
	for time.Now().Before(until) && d.first.Get() == nil {
		if err := rig.Sleep(ctx, time.Duration(100+random.IntN(2000))*time.Millisecond); err != nil {
			return err
		}
		if random.IntN(2) == 0 {
			frozen := time.Duration(random.IntN(3000)) * time.Millisecond
			d.say("frozen for %v", frozen)
			d.report.Freezes++
			if err := d.broker.Signal(syscall.SIGSTOP); err != nil {
				return err
			}
			err := rig.Sleep(ctx, frozen)
			if err := errors.Join(err, d.broker.Signal(syscall.SIGCONT)); err != nil {
				return err
			}
			continue
		}
		d.say("killed")
		d.report.Kills++
		if err := d.broker.Kill(); err != nil {
			return err
		}
		if err := rig.Sleep(ctx, time.Duration(random.IntN(500))*time.Millisecond); err != nil {
			return err
		}
		if err := d.start(ctx, d.broker.Addr); err != nil {
			return err
		}
	}
	return nil
}

// send sends a message every 10 ms without waiting for earlier answers. It returns when all sends are answered.
func (d *delayCrash) send(ctx context.Context, c *client.Client, until time.Time) {
	var answers sync.WaitGroup
	defer answers.Wait()
	producer := c.Producer(client.ProducerOptions{Create: true})
	tick := time.NewTicker(delayCrashEvery)
	defer tick.Stop()
	for n := uint64(0); ; n++ {
		select {
		case now := <-tick.C:
			if now.After(until) {
				return
			}
		case <-ctx.Done():
			return
		}
		m, s := d.message(n)
		fate := d.random(10)
		answers.Go(func() {
			r, err := producer.Send(ctx, m)
			d.mu.Lock()
			pending := false // stays false if an outage made the message due before it was stored
			s.id, pending = r.Delayed()
			s.acked, s.unknown = err == nil, errors.Is(err, client.ErrOutcomeUnknown)
			d.mu.Unlock()
			switch {
			case err != nil && !s.unknown:
				d.first.Set(fmt.Errorf("bench: send: %w", err))
			case pending && fate == 0:
				d.recall(ctx, c, s)
			case pending && fate == 1:
				d.reschedule(ctx, c, s)
			}
		})
	}
}

func (d *delayCrash) random(n int) int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.rnd.IntN(n)
}

// message creates message n and its entry in d.sends.
func (d *delayCrash) message(n uint64) (*client.Message, *delayedSend) {
	m := &client.Message{Topic: delayCrashTopic, Body: binary.LittleEndian.AppendUint64(nil, n)}
	delay := time.Duration(1+d.random(int(delayCrashMost/time.Millisecond))) * time.Millisecond
	now := time.Now()
	if d.random(4) == 0 {
		m.DeliverAt = now.Add(delay).Round(0) // strip the monotonic reading: the wall clock counts
	} else {
		m.Delay = delay
	}
	s := &delayedSend{due: now.Add(delay), places: map[place]bool{}}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.sends = append(d.sends, s)
	return m, s
}

// recall recalls a message after a random wait, which sometimes ends just as the message becomes due.
func (d *delayCrash) recall(ctx context.Context, c *client.Client, s *delayedSend) {
	if rig.Sleep(ctx, time.Duration(d.random(int(max(time.Until(s.due), time.Millisecond)/time.Microsecond)+2000))*time.Microsecond) != nil {
		return
	}
	d.locked(func() { s.asked = true })
	errs, err := clienthook.Of(c).Recall(ctx, delayCrashTopic, s.id)
	if err != nil {
		return // the outcome is unknown
	}
	d.locked(func() {
		switch err := errs[0]; {
		case err == nil:
			s.recalled, s.asked = true, false
		case errors.Is(err, client.ErrAlreadyDelivered):
			s.late, s.asked = true, false
		default:
			d.first.Set(fmt.Errorf("bench: recall: %w", err))
		}
	})
}

// reschedule gives a message a new random delay.
func (d *delayCrash) reschedule(ctx context.Context, c *client.Client, s *delayedSend) {
	began := time.Now()
	delay := time.Duration(d.random(int(delayCrashMost/time.Millisecond))) * time.Millisecond
	// Allow the earlier of the two due times, because the request may or may not take effect.
	d.locked(func() { s.due = began.Add(min(delay, time.Until(s.due))) })
	r, err := c.Reschedule(ctx, delayCrashTopic, s.id, delay, time.Time{})
	switch {
	case err == nil:
		d.locked(func() { s.id = r.ID; d.report.Reschedule++ })
	case errors.Is(err, client.ErrAlreadyDelivered):
		d.locked(func() { s.late = true })
	case errors.Is(err, client.ErrOutcomeUnknown):
	default:
		d.first.Set(fmt.Errorf("bench: reschedule: %w", err))
	}
}

func (d *delayCrash) locked(f func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	f()
}

// handle records the time and the position of a delivery.
func (d *delayCrash) handle(_ context.Context, m *client.Delivery) error {
	now := time.Now()
	body, err := m.Body()
	if err != nil {
		return err
	}
	n := binary.LittleEndian.Uint64(body)
	d.mu.Lock()
	defer d.mu.Unlock()
	if n >= uint64(len(d.sends)) {
		d.first.Set(fmt.Errorf("bench: message %d was never sent", n))
		return nil
	}
	s := d.sends[n]
	if len(s.places) == 0 {
		if early := s.due.Sub(now); early > 0 {
			d.report.Early++
			d.report.EarlyUs = max(d.report.EarlyUs, early.Microseconds())
		}
		d.report.MaxLateMs = max(d.report.MaxLateMs, now.Sub(s.due).Milliseconds())
	}
	s.places[place{m.Queue, m.Offset}] = true
	return nil
}

// drain waits until no message is delayed and all expected messages have arrived.
func (d *delayCrash) drain(ctx context.Context, c *client.Client) error {
	ctx, cancel := context.WithTimeout(ctx, delayPatience)
	defer cancel()
	for {
		metrics, err := rig.FetchMetrics(ctx, c)
		if err != nil {
			return err
		}
		d.report.Pending, d.report.LoopsLive = metrics["delay_pending"], metrics["delay_loops_live"]
		if d.missing() == 0 && d.report.Pending == 0 && d.report.LoopsLive == 1 {
			return nil
		}
		if rig.Sleep(ctx, 50*time.Millisecond) != nil {
			return nil // missing messages count as lost
		}
	}
}

// missing returns the number of messages that still have to arrive.
func (d *delayCrash) missing() (n int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, s := range d.sends {
		if s.acked && len(s.places) == 0 && !s.recalled && !s.asked {
			n++
		}
	}
	return n
}

// judge adds the outcomes of all messages to the report.
func (d *delayCrash) judge() {
	r := d.report
	r.Lost = d.missing()
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, s := range d.sends {
		switch {
		case s.acked:
			r.Sent++
		case s.unknown:
			r.Unknown++
		}
		if len(s.places) > 0 {
			r.Delivered++
		}
		if len(s.places) > 1 {
			r.Twice++
		}
		if s.recalled {
			r.Recalled++
		}
		if s.late {
			r.TooLate++
		}
		if s.recalled && len(s.places) > 0 || s.late && len(s.places) == 0 {
			r.Raised++
		}
	}
}

// verifyLog runs "log verify" of program on dir, and returns "ok" or the findings. It returns "" if the program has no
// such command.
func verifyLog(ctx context.Context, program, dir string) (said string, wrong bool) {
	help, err := exec.CommandContext(ctx, program, "log", "verify", "--help").Output()
	if err != nil || !bytes.Contains(help, []byte("leasemq log verify")) {
		return "", false
	}
	out, err := exec.CommandContext(ctx, program, "log", "verify", "--data", dir).CombinedOutput()
	if err != nil {
		return string(out), true
	}
	return "ok", false
}
