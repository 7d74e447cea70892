// Command interop is the Go side of a test in test_tasks.py. It calls a Python task, prints the result, and then runs a
// task for Python until it gets SIGTERM.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/task"
)

type arguments struct {
	Hook   int       `json:"hook"`
	At     time.Time `json:"at"`
	Digest []byte    `json:"digest,omitempty"`
}

type receipt struct {
	Hook   int       `json:"hook"`
	At     time.Time `json:"at"`
	Price  string    `json:"price"`
	Digest []byte    `json:"digest"`
}

var (
	inPython = task.NewWithResult[arguments, receipt]("outcomes_app.deliver")
	inGo     = task.NewWithResult[arguments, receipt]("go.deliver", task.Topic("go"))
	double   = task.NewWithResult[struct{ D task.Duration }, task.Duration]("go.double", task.Topic("go"))
)

func main() {
	if err := run(); err != nil {
		log.Fatal(err)
	}
}

func run() error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	c, err := client.Dial(ctx, os.Getenv("LEASEMQ_ADDR"), client.Options{})
	if err != nil {
		return err
	}
	defer c.Close()
	at := time.Date(2026, 12, 27, 1, 30, 0, 0, time.UTC)
	job, err := inPython.Send(ctx, c.Producer(client.ProducerOptions{Create: true}), arguments{Hook: 7, At: at})
	if err != nil {
		return err
	}
	r, err := job.Wait(ctx)
	if err != nil {
		return err
	}
	fmt.Printf("%d %s %s %x\n", r.Hook, r.At.Format(time.RFC3339), r.Price, r.Digest)

	var mux task.Mux
	task.HandleWithResult(&mux, inGo, func(_ context.Context, a arguments) (receipt, error) {
		return receipt{Hook: a.Hook, At: a.At, Price: "2.50", Digest: a.Digest}, nil
	})
	task.HandleWithResult(&mux, double, func(_ context.Context, a struct{ D task.Duration }) (task.Duration, error) {
		return 2 * a.D, nil
	})
	return mux.Work(ctx, c)
}
