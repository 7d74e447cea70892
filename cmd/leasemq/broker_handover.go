package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/cluster/standby"
	"github.com/leasemq/leasemq/internal/text/timetext"
	"github.com/leasemq/leasemq/protocol"
)

// standbyPatience is how long a move waits for a standby to reach a new leader, or a broker that has restarted.
const standbyPatience = 15 * time.Second

func (a *app) brokerMove() *cobra.Command {
	var wait time.Duration
	var r protocol.MoveRequest
	c := &cobra.Command{
		Use:   "move",
		Short: "Stop all changes for good, so that a standby can take over without a loss",
		Long: `Begins a planned move to a standby. The broker or cluster refuses all changes from now on, even after
a restart or an election, and the command waits until the standby has everything. It does not wait
for leased jobs, because their leases move too. Then promote the standby. Stop the nodes, in any
order, once the clients have reached the new site. See docs/standby.md.

Clients that are refused connect again, and thus find the new site when its address is in DNS.

The command fails if a standby of the last hour does not follow, because that standby would miss the
last changes. If you will not promote that one, add --force.

--cancel calls the move off. The standby must be running, so that it can withdraw its claim to be
complete. If the standby is lost, add --force.

After a promotion, or on a broker that has not moved, --cancel --force makes this site the current
one, which all clients accept. Every other site of this data then stops as soon as it hears of that,
so never run it on a test copy that was restored without --new-identity. Stop the promoted site first,
because both deliver the same jobs until they reach each other. The command refuses while another
site serves at an address that this site's data has come from.`,
		Example: `  leasemq broker move
  leasemq broker move --cancel`,
		Args: noArguments,
	}
	c.RunE = a.connects(func(ctx context.Context, b *client.Client, _ []string) error {
		if r.Cancel {
			return a.cancelMove(ctx, b, r)
		}
		return a.move(ctx, b, wait, r.Force)
	})
	durationVar(c.Flags(), &wait, "wait", 10*time.Minute, "how long to wait for the standby")
	c.Flags().BoolVar(&r.Cancel, "cancel", false, "call the move off, and accept changes again")
	c.Flags().BoolVar(&r.Force, "force", false, "do not wait for a standby that is absent")
	c.MarkFlagsMutuallyExclusive("wait", "cancel")
	return c
}

// handOverLine is the JSON result of "broker move".
type handOverLine struct {
	Standbys uint64  `json:"standbys"` // how many have everything
	TookS    float64 `json:"took_s"`
}

// askToMove sends a request that begins or ends a move.
func (a *app) askToMove(ctx context.Context, c *client.Client, r protocol.MoveRequest) error {
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	err := sendMove(ctx, c, r)
	if refused, ok := errors.AsType[*client.StatusError](err); ok && refused.Status == client.StatusInvalid {
		return fmt.Errorf("%w: %s", errNothingDone, refused.Message)
	}
	return err
}

// sendMove repeats a MOVE that a restart or an election has interrupted, which does no harm.
func sendMove(ctx context.Context, c *client.Client, r protocol.MoveRequest) error {
	for {
		err := standby.Move(ctx, c, r)
		if !errors.Is(err, client.ErrConnectionLost) && !errors.Is(err, client.ErrDraining) {
			return err
		}
		select {
		case <-time.After(drainPollInterval):
		case <-ctx.Done():
			return err
		}
	}
}

func (a *app) move(ctx context.Context, c *client.Client, wait time.Duration, force bool) error {
	const advice = "run this command again, or call the move off with --cancel"
	if !force {
		if err := a.checkAllStandbysFollow(ctx, c); err != nil {
			return err
		}
	}
	began := time.Now()
	err := a.askToMove(ctx, c, protocol.MoveRequest{})
	switch {
	case errors.Is(err, errNothingDone), errors.Is(err, client.ErrNotAllowed):
		return err
	case err != nil:
		return fmt.Errorf("%w. The broker may refuse all changes: %s", err, advice)
	}
	line, err := a.awaitStandbys(ctx, c, began, wait, force)
	if err == errResumed {
		return err
	} else if err != nil {
		return fmt.Errorf("%w. The broker refuses all changes: %s", err, advice)
	}
	return a.print(line, func(w io.Writer) {
		fmt.Fprintf(w, "The broker refuses all changes for good, and its data is complete on %s.\n", counted(int(line.Standbys), "standby"))
		fmt.Fprintln(w, "Now stop the standby, and run 'leasemq standby promote' there.")
	})
}

// reconnectPatience is how long a standby may take to reach a leader that another standby has already reached.
const reconnectPatience = 2 * time.Second

// checkAllStandbysFollow returns an error if a move would leave a standby behind. The broker itself refuses a move that no
// standby follows.
func (a *app) checkAllStandbysFollow(ctx context.Context, c *client.Client) error {
	for began := time.Now(); ; {
		stats, err := a.statsByName(ctx, c)
		known, current := stats["standbys"], stats["standbys_current"]
		if err != nil || current == 0 || current >= known || stats["moved"] != 0 {
			return err
		} else if time.Since(began) >= reconnectPatience {
			return fmt.Errorf("%w: %w", errNothingDone, leftBehind(known-current))
		}
		select {
		case <-time.After(drainPollInterval):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func leftBehind(standbys uint64) error {
	return fmt.Errorf("%s of the last hour would miss the last changes: start it and repair its link, "+
		"or add --force if you will promote another", counted(int(standbys), "standby"))
}

// noteAbsentStandbys says that a deletion frees no space yet, if that is so and the user may know it.
func (a *app) noteAbsentStandbys(ctx context.Context, c *client.Client) {
	if stats, _ := a.statsByName(ctx, c); stats["standbys"] > stats["standbys_current"] {
		a.note("a standby is absent or behind, so the disk space is freed only when it has caught up, or after an hour without it")
	}
}

func (a *app) cancelMove(ctx context.Context, c *client.Client, r protocol.MoveRequest) error {
	err := a.askToMove(ctx, c, r)
	if errors.Is(err, errNothingDone) && !r.Force {
		if stats, _ := a.statsByName(ctx, c); stats["replaced"] != 0 {
			return fmt.Errorf(`%w. To give up what the new site has stored, see "Return to the old data" in docs/standby.md`, err)
		}
		return fmt.Errorf("%w. Start the standby, and try again. If it is lost and was never promoted, add --force", err)
	} else if err == nil {
		a.note("the broker accepts changes")
	}
	return err
}

var errResumed = errors.New("another operator has called the move off")

// awaitStandbys waits until every standby has all changes, or with force every one that keeps up. It gives up if the
// broker or a standby is silent for longer than standbyPatience.
func (a *app) awaitStandbys(ctx context.Context, c *client.Client, began time.Time, wait time.Duration, force bool,
) (line handOverLine, _ error) {
	for noted, heard := began, time.Now(); ; {
		stats, err := a.statsByName(ctx, c)
		switch complete := stats["standbys_complete"]; {
		case err != nil:
		case stats["handed_over"] == 0:
			return line, errResumed
		case complete > 0 && complete >= stats["standbys_current"] && complete < stats["standbys"] && !force:
			err = leftBehind(stats["standbys"] - complete)
		case complete > 0 && complete >= stats["standbys_current"]:
			if others := stats["standbys"] - complete; others > 0 {
				a.note("leasemq: warning: the data is incomplete on %s; promote one whose log says that its copy is complete",
					counted(int(others), "other standby"))
			}
			return handOverLine{complete, timetext.Seconds(time.Since(began))}, nil
		case stats["standbys_current"] == 0:
			err = errors.New("the standby has stopped, has fallen behind or is damaged")
		case time.Since(began) >= max(wait, drainNoteInterval):
			return line, fmt.Errorf("the standby is still incomplete after %s", shownTime(time.Since(began)))
		case time.Since(noted) >= drainNoteInterval:
			noted = time.Now()
			a.note("waiting for the standby, which lacks %s", shownBytes(int64(stats["standby_lag_bytes"])))
		}
		if err == nil {
			heard = time.Now()
		} else if time.Since(heard) >= standbyPatience {
			return line, err
		}
		select {
		case <-time.After(drainPollInterval):
		case <-ctx.Done():
			return line, ctx.Err()
		}
	}
}

func (a *app) statsByName(ctx context.Context, c *client.Client) (map[string]uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	list, err := admin.Stats(ctx, c)
	stats := map[string]uint64{}
	for _, s := range list {
		stats[s.Name] = s.Value
	}
	return stats, err
}
