//go:build linux

// Command worker is the Go worker of bench/handovers, which compiles it against the client of each version.
//
//	worker go [flags]        runs Client.Work, and shuts down gracefully at SIGTERM
//	worker go-close [flags]  runs Client.Work in a goroutine, and returns through Client.Close at SIGTERM
//	worker job               handles the job on standard input, for leasemq work
//
// A handler tries to lock a file that is named after its job. It connects to ledger.sock, and writes a line with the
// job and whether another attempt had the lock. It then obeys these lines, and answers each with an empty line:
//
//	allocate MIB  fill that much memory
//	signal N      send that signal to the worker
//	finish 0      succeed
//
// worker.py does the same in Python.
package main

import (
	"context"
	"flag"
	"fmt"
	"io"
	"log"
	"net"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/leasemq/leasemq/client"
)

func main() {
	var err error
	switch {
	case len(os.Args) < 2:
		log.Fatal("usage: worker go|go-close|job [flags]")
	case os.Args[1] == "job":
		job, _ := io.ReadAll(os.Stdin)
		err = handle(context.Background(), string(job), os.Getppid())
	default:
		err = work(os.Args[1] == "go-close", os.Args[2:])
	}
	if err != nil {
		log.Fatal(err)
	}
}

func work(endsWithClose bool, args []string) error {
	addr := flag.String("addr", "", "address of the broker")
	handlers := flag.Int("handlers", 16, "number of jobs that run at the same time")
	finishWithin := flag.Duration("finish-within", 0, "time that jobs get during a graceful shutdown")
	prefetch := flag.Int("prefetch", 0, "set ConsumerOptions.Prefetch")
	behindProxy := flag.Bool("behind-proxy", false, "set Options.BehindProxy")
	flag.CommandLine.Parse(args)

	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	config, err := client.TLSFromEnv()
	if err != nil {
		return err
	}
	c, err := client.Dial(ctx, *addr, client.Options{BehindProxy: *behindProxy, TLS: config})
	if err != nil {
		return err
	}
	defer c.Close()
	run := func(ctx context.Context) error {
		return c.Work(ctx, "workers", "jobs", func(ctx context.Context, d *client.Delivery) error {
			job, err := d.Body()
			if err != nil {
				return err
			}
			return handle(ctx, string(job), os.Getpid())
		}, client.Handlers(*handlers), func(o *client.ConsumerOptions) {
			o.FinishWithin, o.Prefetch = *finishWithin, *prefetch
		})
	}
	if !endsWithClose {
		return run(ctx)
	}
	go run(context.Background())
	<-ctx.Done()
	return nil
}

// stopTime is how long a handler needs to notice its cancellation. A job that moves earlier shows as an overlap.
const stopTime = 100 * time.Millisecond

func handle(ctx context.Context, job string, workerPid int) error {
	ledger, err := net.Dial("unix", "ledger.sock")
	if err != nil {
		return err
	}
	defer ledger.Close()
	lock, err := os.Create(job + ".lock")
	if err != nil {
		return err
	}
	defer lock.Close()
	fmt.Fprintln(ledger, job, syscall.Flock(int(lock.Fd()), syscall.LOCK_EX|syscall.LOCK_NB) != nil)
	defer context.AfterFunc(ctx, func() { ledger.SetReadDeadline(time.Now().Add(stopTime)) })()
	for verb, number := "", 0; verb != "finish"; {
		if _, err := fmt.Fscanln(ledger, &verb, &number); err != nil {
			return err
		}
		switch verb {
		case "allocate":
			const flags = syscall.MAP_PRIVATE | syscall.MAP_ANONYMOUS | syscall.MAP_POPULATE
			_, err = syscall.Mmap(-1, 0, number<<20, syscall.PROT_READ|syscall.PROT_WRITE, flags)
		case "signal":
			err = syscall.Kill(workerPid, syscall.Signal(number))
		}
		if err != nil {
			return err
		}
		fmt.Fprintln(ledger)
	}
	return nil
}
