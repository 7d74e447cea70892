//go:build linux

package main

import (
	"math/rand/v2"
	"time"

	"github.com/leasemq/leasemq/client"
)

// row is one feature through one interface.
type row struct {
	name  string // FEATURE/INTERFACE
	plain string // the row to compare with
	jobs  int    // at the usual size
	run   func(*trial)

	group    client.GroupOptions
	keys     int                              // number of order keys, which the jobs take in turn
	message  func(job int, m *client.Message) // sets the feature's options
	handlers int                              // 0 means 8
	handle   func(*trial, *client.Delivery) error
}

var (
	ordered     = client.GroupOptions{Ordered: true}
	fair        = client.GroupOptions{Fair: true}
	threePerKey = client.GroupOptions{MaxPerKey: 3}
)

var rows = []row{
	{name: "plain/go", plain: "plain/go", jobs: 100_000, run: workInGo},
	{name: "ordered/go", plain: "plain/go", jobs: 20_000, run: workInGo, group: ordered, keys: 10_000},
	{name: "ordered-one-key/go", plain: "plain/go", jobs: 500, run: workInGo, group: ordered, keys: 1},
	{name: "fair/go", plain: "plain/go", jobs: 10_000, run: workInGo, group: fair, keys: 100},
	{name: "three-per-key/go", plain: "plain/go", jobs: 10_000, run: workInGo, group: threePerKey, keys: 100},
	{name: "varying-handlers/go", plain: "plain/go", jobs: 2000, run: workInGo, handlers: 64, handle: sleepAbout10ms},

	{name: "plain/python", plain: "plain/python", jobs: 4000, run: workInPython("plain")},
	{name: "ordered/python", plain: "plain/python", jobs: 4000, run: workInPython("plain"), group: ordered, keys: 10_000},

	{name: "recall-delayed/command", plain: "plain/go", jobs: 100_000, run: recallByCommand, message: dueInOrder},
	{name: "recall-delayed-random/command", plain: "plain/go", jobs: 100_000, run: recallByCommand, message: dueAtRandom},
}

func dueInOrder(job int, m *client.Message) {
	m.Tag, m.Delay = tag, time.Hour+time.Duration(job)*time.Millisecond
}

func dueAtRandom(job int, m *client.Message) {
	m.Tag, m.Delay = tag, time.Hour+randomFor(job, 24*time.Hour)
}

func sleepAbout10ms(_ *trial, d *client.Delivery) error {
	time.Sleep(5*time.Millisecond + randomFor(numberOf(get(d.Body())), 10*time.Millisecond))
	return nil
}

// randomFor returns a time below limit, which is the same for a job in every trial.
func randomFor(job int, limit time.Duration) time.Duration {
	return time.Duration(rand.NewPCG(uint64(job), 1).Uint64() % uint64(limit))
}
