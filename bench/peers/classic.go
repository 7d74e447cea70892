package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"github.com/leasemq/leasemq/internal/system/cpusteal"
)

// With --classic, the classic Java client (ClassicLoad.java) runs against leasemq-gateway and against RocketMQ in turn.
// Both flush before they answer. The servers and their clients stay up between rounds, so the JVMs warm up only once.

const (
	idleConsumers = 100
	idlePeriod    = 30 * time.Second // a classic client's heartbeats and route queries repeat at this interval
)

func compareClassic(ctx context.Context, o *options, root, dir string) (err error) {
	if o.install {
		if err := (rocketMQ{}).install(ctx); err != nil {
			return err
		}
	}
	if why := (rocketMQ{}).missing(); why != "" {
		return errors.New("RocketMQ cannot run: " + why)
	}
	err = command(ctx, "go", "build", "-C", root, "-o", dir+"/", "./cmd/leasemq", "./cmd/leasemq-gateway")
	if err != nil {
		return err
	}
	gateway, err := startGateway(ctx, dir, filepath.Join(dir, "data"))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, gateway.stop()) }()
	rocket, err := rocketMQ{}.start(ctx, filepath.Join(dir, "rocketmq"), true)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, rocket.stop()) }()

	loads := []*classicLoad{
		{name: "leasemq and its gateway", server: gateway, nameServer: rocketProxy},
		{name: "RocketMQ " + rocketVersion, server: rocket.(*rocketRunning), nameServer: rocketNames},
	}
	for _, l := range loads {
		if err := l.start(ctx, dir); err != nil {
			return err
		}
		defer l.stop()
		if _, err := l.ask("run", o.warmUp.Milliseconds()); err != nil {
			return err
		}
	}
	before := cpusteal.Now()
	for range o.rounds {
		for _, l := range loads {
			if err := l.measureRound(o.seconds); err != nil {
				return err
			}
		}
	}
	fmt.Printf(stolenLine+"\n", stolenSince(before))
	fmt.Printf("| median of %d rounds | messages/s | server CPU per message, µs |\n|---|---|---|\n", o.rounds)
	for _, l := range loads {
		fmt.Printf("| %s | %.0f | %.1f |\n", l.name, median(l.rates), median(l.cpuPerMessageUs))
	}
	return loads[0].measureIdle(ctx)
}

// classicLoad is a process of ClassicLoad.java, with the results of its rounds.
type classicLoad struct {
	name, nameServer string
	server           *rocketRunning

	java     *exec.Cmd
	commands io.Writer
	answers  *bufio.Scanner

	rates, cpuPerMessageUs []float64
}

func (l *classicLoad) start(ctx context.Context, dir string) error {
	ready, cancel := context.WithTimeout(ctx, readyPatience)
	defer cancel()
	classpath, err := rocketLibraries.classpath(ctx, "--offline") // the server's libraries include the client
	if err = errors.Join(err, l.server.prepare(ready, queueName)); err != nil {
		return err
	}
	l.java = exec.CommandContext(ctx, "java", "-Xmx1g", "-Duser.home="+dir, "-cp", classpath, "ClassicLoad.java",
		l.nameServer, queueName)
	l.java.Stderr = os.Stderr
	if l.commands, err = l.java.StdinPipe(); err != nil {
		return err
	}
	output, err := l.java.StdoutPipe()
	if err != nil {
		return err
	}
	l.answers = bufio.NewScanner(output)
	l.server.own.in(func() { err = l.java.Start() })
	return err
}

func (l *classicLoad) stop() {
	l.java.Process.Kill()
	l.java.Wait()
}

// ask runs a command of ClassicLoad.java, and returns its count.
func (l *classicLoad) ask(command string, argument int64) (count float64, err error) {
	fmt.Fprintln(l.commands, command, argument)
	for l.answers.Scan() {
		if _, err := fmt.Sscanf(l.answers.Text(), "count %f", &count); err == nil {
			return count, nil
		}
	}
	return 0, fmt.Errorf("the client of %s has exited", l.name)
}

func (l *classicLoad) measureRound(length time.Duration) error {
	began := time.Now()
	before, beforeErr := l.server.cpuTime()
	messages, err := l.ask("run", length.Milliseconds())
	after, afterErr := l.server.cpuTime()
	if err := errors.Join(beforeErr, err, afterErr); err != nil {
		return err
	}
	rate, cpuUs := messages/time.Since(began).Seconds(), float64((after-before).Microseconds())/messages
	l.rates, l.cpuPerMessageUs = append(l.rates, rate), append(l.cpuPerMessageUs, cpuUs)
	fmt.Fprintf(os.Stderr, "round %d, %s: %.0f messages/s, %.1f µs\n", len(l.rates), l.name, rate, cpuUs)
	return nil
}

func (l *classicLoad) measureIdle(ctx context.Context) error {
	if _, err := l.ask("consumers", idleConsumers); err != nil {
		return err
	}
	gateway := l.server.parts[len(l.server.parts)-1].pids()
	before, beforeErr := cpuTimeOfAll(gateway)
	select {
	case <-time.After(idlePeriod):
	case <-ctx.Done():
	}
	after, afterErr := cpuTimeOfAll(gateway)
	if err := errors.Join(beforeErr, ctx.Err(), afterErr); err != nil {
		return err
	}
	cores := (after - before).Seconds() / idlePeriod.Seconds()
	fmt.Printf("\n%d idle consumers cost the gateway %.3f cores.\n", idleConsumers, cores)
	return nil
}
