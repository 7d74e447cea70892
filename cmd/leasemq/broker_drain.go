package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/internal/text/timetext"
)

const (
	// afterDrain is how long deliveries stay off after --wait, so that the operator can stop the broker. They then
	// resume, in case the operator forgot the drain or the command was killed.
	afterDrain = 10 * time.Minute
	// drainPollInterval is how often the command fetches the lease count, and drainNoteInterval how often it prints it.
	drainPollInterval = 250 * time.Millisecond
	drainNoteInterval = 5 * time.Second
)

func (a *app) brokerDrain() *cobra.Command {
	var wait time.Duration
	var cancel bool
	c := &cobra.Command{
		Use:   "drain",
		Short: "Stop deliveries and wait for leased jobs to finish",
		Long: `Tells the broker to stop delivering messages, and waits until no message is leased. The broker still
accepts sends. Afterwards you can stop or restart the broker. A restarted broker delivers messages
again.

An ordinary restart needs no drain, because workers continue their jobs and ack them afterwards.
Drain the broker when no job may be in progress, for example when the workers restart too, or before
a long outage.

Exit code 0 means that no message is leased. Deliveries then stay off until the broker restarts,
until you run --cancel, or until 10 minutes after the end of --wait.

Exit code 1 means that messages were still leased after --wait. The command lists their consumers,
and the broker resumes deliveries. It also resumes them if you interrupt the command.`,
		Example: `  leasemq broker drain --wait 10m && systemctl restart leasemq
  leasemq broker drain --cancel`,
		Args: noArguments,
	}
	c.RunE = a.connects(func(ctx context.Context, b *client.Client, _ []string) error {
		if cancel {
			err := a.prepareStop(ctx, b, 0)
			if err == nil {
				a.note("the broker delivers messages again")
			}
			return err
		}
		return a.whileRead(func(ctx context.Context, _ []string) error { return a.drainBroker(ctx, b, wait) })(ctx, nil)
	})
	durationVar(c.Flags(), &wait, "wait", 10*time.Minute, "how long to wait for consumers to finish")
	c.Flags().BoolVar(&cancel, "cancel", false, "end the drain and resume deliveries")
	c.MarkFlagsMutuallyExclusive("wait", "cancel")
	return c
}

// drainLine is the JSON result of a drain.
type drainLine struct {
	Drained bool         `json:"drained"`
	TookS   float64      `json:"took_s"`
	Holders []holderLine `json:"holders"` // consumers that still have leases, oldest lease first
}

type holderLine struct {
	Group    string  `json:"group"`
	Consumer string  `json:"consumer"`
	Client   string  `json:"client"`
	Leases   int     `json:"leases"`
	OldestS  float64 `json:"oldest_lease_s"`
}

func (a *app) prepareStop(ctx context.Context, c *client.Client, d time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	return plumbing.PrepareStop(ctx, c, d)
}

// drainBroker stops deliveries and returns nil once no message is leased. If it fails or wait passes, it resumes
// deliveries.
func (a *app) drainBroker(ctx context.Context, c *client.Client, wait time.Duration) (err error) {
	began := time.Now()
	err = a.prepareStop(ctx, c, wait+afterDrain)
	if err != nil && !errors.Is(err, client.ErrOutcomeUnknown) {
		return err
	}
	defer func() {
		if err == nil {
			return
		}
		switch again := a.prepareStop(context.WithoutCancel(ctx), c, 0); {
		case again != nil:
			err = errors.Join(err, again)
		case ctx.Err() != nil: // deliveries have resumed, so the outcome is no longer unknown
			err = ctx.Err()
		}
	}()
	if err != nil {
		return err
	}
	look := time.NewTicker(drainPollInterval)
	defer look.Stop()
	for noted := began.Add(-drainNoteInterval); ; {
		held, left, err := a.drainStatus(ctx, c)
		switch {
		case err != nil:
			return err
		case left == 0:
			return errors.New(
				"the broker delivers messages again: it was restarted, or another operator cancelled the drain")
		case held == 0:
			line := drainLine{Drained: true, TookS: timetext.Seconds(time.Since(began)), Holders: []holderLine{}}
			return a.print(line, func(w io.Writer) {
				fmt.Fprintf(w,
					"no message is leased: you can stop the broker now. Deliveries resume in %s, or at once with "+
						"'leasemq broker drain --cancel'\n",
					shownTime(left))
			})
		case time.Since(began) >= wait:
			return a.notDrained(ctx, c, held, began)
		case time.Since(noted) >= drainNoteInterval:
			noted = time.Now()
			a.note("%s leased, %s left", messagesAre(held), shownTime(wait-time.Since(began)))
		}
		select {
		case <-look.C:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// drainStatus returns the number of leased messages, and the time until deliveries resume, which is 0 unless the broker
// is draining.
func (a *app) drainStatus(ctx context.Context, c *client.Client) (held uint64, left time.Duration, err error) {
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	stats, err := admin.Stats(ctx, c)
	for _, s := range stats {
		switch s.Name {
		case "leases":
			held = s.Value
		case "drain_left_ms":
			left = time.Duration(s.Value) * time.Millisecond
		}
	}
	return held, left, err
}

// notDrained prints the consumers that still have leases, and returns the error of a drain that timed out.
func (a *app) notDrained(ctx context.Context, c *client.Client, held uint64, began time.Time) error {
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	line := drainLine{TookS: timetext.Seconds(time.Since(began)), Holders: []holderLine{}}
	for s, err := range c.Sessions(ctx, "") {
		if err != nil {
			return err
		}
		if s.Leases > 0 {
			line.Holders = append(line.Holders, holderLine{s.Group, s.ConsumerID, s.ClientInfo, s.Leases, timetext.Seconds(s.Oldest)})
		}
	}
	slices.SortStableFunc(line.Holders, func(a, b holderLine) int { return cmp.Compare(b.OldestS, a.OldestS) })
	err := a.print(line, func(w io.Writer) {
		fmt.Fprintln(w, "GROUP\tCONSUMER\tCLIENT\tLEASES\tOLDEST")
		for _, h := range line.Holders {
			fmt.Fprintf(w, "%s\t%s\t%s\t%d\t%s\n", h.Group, escaped(h.Consumer), cmp.Or(escaped(h.Client), "-"), h.Leases,
				shownTime(time.Duration(h.OldestS*float64(time.Second))))
		}
	})
	return errors.Join(err, fmt.Errorf(
		"%s still leased after %s. The broker delivers messages again; 'leasemq lease list' lists the leases",
		messagesAre(held), shownTime(time.Since(began))))
}

func messagesAre(n uint64) string {
	return countedAs(n, "message is", "messages are")
}
