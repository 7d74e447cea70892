package main

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"sync"
	"time"

	"github.com/leasemq/leasemq/client"
)

// lanes is the number of groups in which workers are killed side by side.
const lanes = 8

// victim is a worker process that prints a line when it starts a job, and finishes the job when it reads one.
type victim struct {
	process *exec.Cmd
	finish  io.Writer
}

func startVictim(lane string, started chan<- *victim) {
	v := &victim{process: exec.Command(os.Args[0], "victim", lane)}
	v.process.Stderr = os.Stderr
	lines, err := v.process.StdoutPipe()
	check(err)
	v.finish, err = v.process.StdinPipe()
	check(err)
	check(v.process.Start())
	go func() {
		for s := bufio.NewScanner(lines); s.Scan(); {
			started <- v
		}
		_ = v.process.Wait() // it was killed
	}()
}

func beVictim(ctx context.Context, lane string) {
	in := bufio.NewReader(os.Stdin)
	check(dial().Work(ctx, lane, lane, func(context.Context, *client.Delivery) error {
		fmt.Println("started")
		_, err := in.ReadString('\n')
		return err
	}, client.Handlers(1)))
}

func killWorkers(ctx context.Context, kills int) {
	c := dial()
	p := c.Producer(client.ProducerOptions{Create: true})
	var all sync.WaitGroup
	for i := range lanes {
		all.Go(func() {
			lane, started := fmt.Sprint("lane", i), make(chan *victim)
			check(c.CreateGroupWith(ctx, lane, client.GroupOptions{Profile: "jobs"}))
			for round := range kills / lanes {
				_, err := p.Send(ctx, &client.Message{Topic: lane, Body: []byte("job")})
				check(err)
				if round == 0 {
					startVictim(lane, started)
				}
				holder := <-started
				startVictim(lane, started)
				time.Sleep(time.Second) // the job runs for a while, and the next worker connects
				check(holder.process.Process.Kill())
				killedAt := time.Now()
				next := <-started
				record("moved", fmt.Sprintf("%.3f", time.Since(killedAt).Seconds()))
				_, err = fmt.Fprintln(next.finish)
				check(err)
			}
		})
	}
	all.Wait()
}
