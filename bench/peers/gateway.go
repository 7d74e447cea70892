package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"time"

	"github.com/leasemq/leasemq/internal/system/cpusteal"
)

// With --gateway, the official Java client (JavaLoad.java) runs against leasemq-gateway and against RocketMQ in turn.
// Each server flushes as it does by default: leasemq before it answers, and RocketMQ every 500 ms.

const javaClient = "org.apache.rocketmq:rocketmq-client-java:5.2.2"

// javaResult has one value for each of javaColumns.
type javaResult [6]float64

var javaColumns = [...]string{
	"messages/s", "server CPU per message, µs", "send p50, ms", "send p99, ms", "delivery p50, ms", "delivery p99, ms",
}

func compareGateway(ctx context.Context, o *options, root, dir string) error {
	if o.install {
		if err := (rocketMQ{}).install(ctx); err != nil {
			return err
		}
	}
	if why := (rocketMQ{}).missing(); why != "" {
		return errors.New("RocketMQ cannot run: " + why)
	}
	err := errors.Join(
		command(ctx, "go", "build", "-C", root, "-o", dir+"/", "./cmd/leasemq", "./cmd/leasemq-gateway"),
		command(ctx, "mvn", "--batch-mode", "--quiet", "dependency:copy",
			"-Dartifact="+javaClient, "-DoutputDirectory="+dir))
	if err != nil {
		return err
	}
	starts := []func(data string) (*rocketRunning, error){
		func(data string) (*rocketRunning, error) { return startGateway(ctx, dir, data) },
		func(data string) (*rocketRunning, error) {
			r, err := rocketMQ{}.start(ctx, data, false)
			if err != nil {
				return nil, err
			}
			return r.(*rocketRunning), nil
		},
	}
	before := cpusteal.Now()
	var results [2][]javaResult
	for round := range o.rounds {
		for i, name := range []string{"leasemq", "RocketMQ"} {
			result, err := runJava(ctx, o, dir, starts[i])
			if err != nil {
				return fmt.Errorf("%s: %w", name, err)
			}
			fmt.Fprintf(os.Stderr, "round %d, %s: %.1f\n", round+1, name, result)
			results[i] = append(results[i], result)
		}
	}
	fmt.Printf(stolenLine+"\n", stolenSince(before))
	fmt.Printf("| median of %d rounds | leasemq | RocketMQ %s | ratio |\n|---|---|---|---|\n", o.rounds, rocketVersion)
	for column, title := range javaColumns {
		a, b := medianOfColumn(results[0], column), medianOfColumn(results[1], column)
		fmt.Printf("| %s | %.1f | %.1f | %.2f |\n", title, a, b, a/b)
	}
	return nil
}

func medianOfColumn(results []javaResult, column int) float64 {
	var values []float64
	for _, r := range results {
		values = append(values, r[column])
	}
	return median(values)
}

// startGateway runs a broker and a gateway with their defaults, in a separate network namespace like RocketMQ.
func startGateway(ctx context.Context, programs, data string) (*rocketRunning, error) {
	const brokerAddr = "127.0.0.1:7650"
	own, err := newIsland()
	if err != nil {
		return nil, err
	}
	r := &rocketRunning{own: own}
	start := func(addr, program string, args ...string) (err error) {
		own.in(func() {
			var p *process
			if p, err = launch(ctx, addr, nil, filepath.Join(programs, program), args...); err == nil {
				r.parts = append(r.parts, p)
			}
		})
		return err
	}
	if err = start(brokerAddr, "leasemq", "broker", "--listen", brokerAddr, "--data", data); err == nil {
		err = start(rocketProxy, "leasemq-gateway", "--listen", rocketProxy, "--addr", brokerAddr)
	}
	if err != nil {
		return nil, errors.Join(err, r.stop())
	}
	return r, nil
}

// runJava starts a server with an empty directory, measures it, and stops it.
func runJava(ctx context.Context, o *options, dir string,
	start func(data string) (*rocketRunning, error)) (result javaResult, err error) {
	data, err := os.MkdirTemp(dir, "data-")
	if err != nil {
		return result, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(data), syncDir(dir)) }()
	server, err := start(data)
	if err != nil {
		return result, err
	}
	defer func() { err = errors.Join(err, server.stop()) }()
	ready, cancel := context.WithTimeout(ctx, readyPatience)
	defer cancel()
	if err := server.prepare(ready, queueName); err != nil {
		return result, err
	}

	seconds := func(d time.Duration) string { return strconv.Itoa(int(d.Seconds())) }
	load := exec.CommandContext(ctx, "java", "-Xmx512m", "-Duser.home="+dir, "-cp", dir+"/*", "JavaLoad.java",
		rocketProxy, queueName, seconds(o.warmUp), seconds(o.seconds))
	load.Stderr = os.Stderr
	output, err := load.StdoutPipe()
	if err != nil {
		return result, err
	}
	if server.own.in(func() { err = load.Start() }); err != nil {
		return result, err
	}
	var before time.Duration
	for lines := bufio.NewScanner(output); lines.Scan(); {
		used, cpuErr := server.cpuTime()
		err = errors.Join(err, cpuErr)
		var messages, ns float64
		var latencyNs [4]float64
		if line := lines.Text(); line == "begin" {
			before = used
		} else if n, _ := fmt.Sscanf(line, "rate %f %f", &messages, &ns); n == 2 {
			result[0], result[1] = messages/ns*1e9, float64((used-before).Microseconds())/messages
		} else {
			fmt.Sscanf(line, "latency %f %f %f %f", &latencyNs[0], &latencyNs[1], &latencyNs[2], &latencyNs[3])
			for i, ns := range latencyNs {
				result[2+i] = max(result[2+i], ns/1e6)
			}
		}
	}
	if err = errors.Join(err, load.Wait()); err == nil && result[0] == 0 {
		err = errors.New("no message was acked during the measurement: raise --warm-up or --seconds")
	}
	return result, err
}

// cpuTime is the CPU time that all processes of the server have used.
func (r *rocketRunning) cpuTime() (sum time.Duration, err error) {
	for _, p := range r.parts {
		used, partErr := cpuTimeOfAll(p.pids())
		sum, err = sum+used, errors.Join(err, partErr)
	}
	return sum, err
}
