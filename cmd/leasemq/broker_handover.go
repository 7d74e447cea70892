package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/standby"
	"github.com/leasemq/leasemq/internal/calendar/timetext"
	"github.com/leasemq/leasemq/protocol"
)

// handOverLine is the JSON result of "broker drain --to-standby".
type handOverLine struct {
	Standbys uint64  `json:"standbys"`         // how many have everything
	Leader   string  `json:"leader,omitempty"` // the node of a cluster that must be stopped last
	TookS    float64 `json:"took_s"`
}

// handOver makes the broker refuse all changes, and waits until every standby that keeps up has the earlier ones.
func (a *app) handOver(ctx context.Context, c *client.Client, wait time.Duration) error {
	began := time.Now()
	asking, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	err := standby.HandOver(asking, c)
	if refused, ok := errors.AsType[*client.StatusError](err); ok && refused.Status == protocol.Invalid {
		return fmt.Errorf("%w: %s", errNothingDone, refused.Message)
	} else if err != nil {
		return err
	}
	line, err := a.awaitStandbys(ctx, c, began, wait)
	if err != nil {
		return err
	}
	return a.print(line, func(w io.Writer) {
		fmt.Fprintf(w, "The broker refuses all changes, and its data is complete on %s.\n", counted(int(line.Standbys), "standby"))
		if line.Leader != "" {
			fmt.Fprintf(w, "Stop all nodes, and the leader %s last. ", escaped(line.Leader))
		} else {
			fmt.Fprint(w, "Stop the broker. ")
		}
		fmt.Fprintln(w, "Then stop the standby, and run 'leasemq standby promote' there.")
	})
}

func (a *app) awaitStandbys(ctx context.Context, c *client.Client, began time.Time, wait time.Duration) (line handOverLine, err error) {
	const advice = "The broker refuses all changes: run this command again, or restart the broker to call the move off"
	for noted := began; ; {
		stats, leader, err := a.handOverStatus(ctx, c)
		switch complete := stats["standbys_complete"]; {
		case err != nil:
			return line, fmt.Errorf("%w. %s", err, advice)
		case stats["handed_over"] == 0:
			return line, errors.New("the broker accepts changes again, because it has restarted or another node leads: " +
				"run this command again")
		case complete > 0 && complete >= stats["standbys_current"]:
			if others := stats["standbys"] - complete; others > 0 {
				a.note("leasemq: warning: the data is incomplete on %s; promote one whose log says that its copy is complete",
					counted(int(others), "other standby"))
			}
			return handOverLine{complete, leader, timetext.Seconds(time.Since(began))}, nil
		case stats["standbys_current"] == 0:
			return line, fmt.Errorf("the standby has stopped or fallen behind. %s", advice)
		case time.Since(began) >= max(wait, drainNoteInterval):
			return line, fmt.Errorf("the standby is still incomplete after %s. %s", shownTime(time.Since(began)), advice)
		case time.Since(noted) >= drainNoteInterval:
			noted = time.Now()
			a.note("waiting for the standby, which lacks %s", shownBytes(int64(stats["standby_lag_bytes"])))
		}
		select {
		case <-time.After(drainPollInterval):
		case <-ctx.Done():
			return line, fmt.Errorf("%w. %s", ctx.Err(), advice)
		}
	}
}

// handOverStatus returns the broker's metrics by name, and the name of the leader if the broker is a cluster.
func (a *app) handOverStatus(ctx context.Context, c *client.Client) (stats map[string]uint64, leader string, err error) {
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	members, err := c.Members(ctx)
	if err != nil {
		return nil, "", err
	}
	for _, m := range members {
		if m.Role == protocol.RoleLeader {
			leader = m.Name
		}
	}
	list, err := c.Stats(ctx)
	stats = map[string]uint64{}
	for _, s := range list {
		stats[s.Name] = s.Value
	}
	return stats, leader, err
}
