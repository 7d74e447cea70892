package main

import (
	"context"
	"io"
	"os"
	"os/exec"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/client"
)

const benchWorkerName = "kills-worker"

// benchWorker returns the hidden command that "bench kills" runs as a worker process. It prints an event when a job
// starts, and finishes jobs only once its standard input has ended. Its topic has the name of its group.
func (a *app) benchWorker() *cobra.Command {
	var group, consumer string
	var grace time.Duration
	c := &cobra.Command{Use: benchWorkerName, Hidden: true, Args: noArguments}
	c.Flags().StringVar(&group, "group", "", "")
	c.Flags().StringVar(&consumer, "consumer", "", "")
	c.Flags().DurationVar(&grace, "close-grace", 0, "")
	c.RunE = a.connects(func(ctx context.Context, c *client.Client, _ []string) error {
		released := make(chan struct{})
		go func() {
			io.Copy(io.Discard, a.stdin)
			close(released)
		}()
		hold := func(ctx context.Context, d *client.Delivery) error {
			if err := jsonTo(a.stdout, bench.WorkerEvent{Event: bench.EventStart, Job: d.ID.String()}); err != nil {
				return err
			}
			select {
			case <-released:
				return nil
			case <-ctx.Done():
				return context.Cause(ctx)
			}
		}
		return c.Work(ctx, group, group, hold, client.Handlers(1), func(o *client.ConsumerOptions) {
			o.ConsumerID, o.CloseGrace = consumer, grace
		})
	})
	return c
}

// benchWorkerProcess returns a process of benchWorker that has the TLS settings and the credentials of the command c.
func (a *app) benchWorkerProcess(c *cobra.Command, flags []string) (*exec.Cmd, error) {
	program, err := os.Executable()
	if err != nil {
		return nil, err
	}
	args := []string{"bench", benchWorkerName}
	for _, f := range givenConnectionFlags(c) {
		args = append(args, "--"+f.Name+"="+f.Value.String())
	}
	process := exec.Command(program, append(args, flags...)...)
	process.Env = slices.Clone(a.env)
	if a.typedPassword != "" {
		process.Env = append(process.Env, userEnv+"="+a.userName(), passwordEnv+"="+a.typedPassword)
	}
	return process, nil
}
