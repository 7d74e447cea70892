package drill

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"strings"
	"time"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/bench/rig"
)

// mostStandbyLife bounds the random time for which a standby runs until it is killed.
const mostStandbyLife = 6 * time.Second

// roundsStandby follows the brokers of a run, and is itself killed at random times while clients send.
type roundsStandby struct {
	r     *rounds
	dir   string
	stop  context.CancelFunc
	ended chan struct{}
}

// startStandby starts a standby, whose directory lies beside that of the brokers. The caller must call kill.
func (r *rounds) startStandby(ctx context.Context) *roundsStandby {
	s := &roundsStandby{r: r, dir: r.o.Dir + "-standby", ended: make(chan struct{})}
	ctx, s.stop = context.WithCancel(ctx)
	go func() {
		defer close(s.ended)
		random := rand.New(rand.NewPCG(r.o.Seed, 2<<32))
		for r.sending.Err() == nil && ctx.Err() == nil {
			life, cancel := context.WithTimeout(ctx, time.Duration(random.Int64N(int64(mostStandbyLife))))
			s.follow(life)
			cancel()
		}
		s.follow(ctx)
	}()
	return s
}

// follow runs a standby until ctx ends. The brokers keep only a few seconds of their log, so the standby can fall behind
// its beginning. follow then verifies the copy and starts a new one, as an operator would. Any other exit fails the run.
func (s *roundsStandby) follow(ctx context.Context) {
	for {
		err := s.command(ctx, "standby", "--addr", s.r.addr, "--data", s.dir)
		if ctx.Err() != nil {
			return
		}
		if err == nil || !strings.Contains(err.Error(), "the source has deleted records that the standby lacks") {
			s.r.fail(errors.Join(errors.New("bench: the standby has exited"), err))
			return
		}
		if findings, wrong := verifyLog(context.WithoutCancel(ctx), s.r.o.Program, s.dir); wrong {
			s.r.fail(fmt.Errorf("bench: the standby has fallen behind, and its copy is damaged: %s", findings))
			return
		}
		if err := os.RemoveAll(s.dir); err != nil {
			s.r.fail(err)
			return
		}
	}
}

func (s *roundsStandby) kill() {
	s.stop()
	<-s.ended
}

// command runs the broker's program. Its error includes the program's output.
func (s *roundsStandby) command(ctx context.Context, args ...string) error {
	c := exec.CommandContext(ctx, s.r.o.Program, args...)
	c.Env = rig.BrokerEnvironment(os.Environ())
	rig.EndWithParent(c)
	if out, err := c.CombinedOutput(); err != nil {
		return fmt.Errorf("bench: leasemq %s: %w\n%s", strings.Join(args, " "), err, out)
	}
	return nil
}

// compare lets the idle brokers hand over to the standby, and starts a broker on its copy. It returns "ok", or what is
// wrong with the copy.
func (s *roundsStandby) compare(ctx context.Context) (verdict string, err error) {
	ctx, cancel := context.WithTimeout(ctx, drainPatience+rig.StartPatience)
	defer cancel()
	want, err := countJobs(ctx, s.r.watcher)
	if err != nil {
		return "", err
	}
	if err := s.handOver(ctx); err != nil {
		return "", errors.Join(err, s.r.first.Get())
	}
	s.kill()
	if findings, wrong := verifyLog(ctx, s.r.o.Program, s.dir); wrong {
		return findings, nil
	}
	// Without a new identity, the command would refuse, because the brokers still answer.
	if err := s.command(ctx, "standby", "promote", "--data", s.dir, "--new-identity", "--yes"); err != nil {
		return "", err
	}
	promoted, err := bench.StartChild(ctx, bench.ChildOptions{Program: s.r.o.Program, Dir: s.dir, Log: s.r.o.BrokerLog})
	if err != nil {
		return "", err
	}
	defer func() { err = errors.Join(err, promoted.Kill()) }()
	clients, err := connectDirectly(ctx, promoted.Addr, 1)
	if err != nil {
		return "", err
	}
	defer rig.CloseAll(clients)
	got, err := countJobs(ctx, clients[0])
	if err == nil && got != want {
		return fmt.Sprintf("the copy has\n%sbut its source has\n%s", got, want), nil
	}
	return "ok", err
}

// handOver returns when the standby has all data. The broker refuses that until the standby has caught up.
func (s *roundsStandby) handOver(ctx context.Context) error {
	for {
		refusal := s.command(ctx, "broker", "move", "--addr", s.r.addr)
		if refusal == nil {
			return nil
		}
		select {
		case <-time.After(time.Second):
		case <-ctx.Done():
			return refusal
		}
	}
}

// countJobs returns a line with the numbers of jobs for each group that reads roundsTopic.
func countJobs(ctx context.Context, c *client.Client) (string, error) {
	rows, err := c.Backlog(ctx, client.BacklogFilter{Topic: roundsTopic})
	var lines strings.Builder
	for _, b := range rows {
		fmt.Fprintf(&lines, "%s: %d sent, %d finished, %d open, %d dead\n", b.Group, b.Sent, b.Settled, b.Open, b.Dead)
	}
	return lines.String(), err
}
