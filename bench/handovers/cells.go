package main

import (
	"slices"
	"time"
)

// event is what happens to a worker, to its path or to its broker.
type event string

const (
	kill       event = "kill"        // the worker gets SIGKILL
	slowDeath  event = "slow-death"  // the same, while its handler has a large heap
	pause      event = "pause"       // the broker is paused for 0.4 s during a slow death
	deploy     event = "deploy"      // two rolling deploys replace workers that shut down gracefully
	deployKill event = "deploy-kill" // the same, with SIGKILL after a grace period that is too short
	outage     event = "outage"      // the worker's path is down for 13 s
	restart    event = "restart"     // the broker restarts after SIGTERM, and again after SIGKILL
	slowStop   event = "slow-stop"   // the worker shuts down gracefully while each flush takes 6 s
	poison     event = "poison"      // a job kills each worker that starts it
	backlog    event = "backlog"     // the worker gets SIGKILL while many other jobs are ready
	deployTen  event = "deploy-ten"  // ten rolling deploys replace eight workers
	reboot     event = "reboot"      // the broker and the worker get SIGTERM together and start again, three times
	evict      event = "evict"       // a job causes SIGTERM for each of its workers, which shut down gracefully
	evictKill  event = "evict-kill"  // the same, with SIGKILL after a grace period that is too short
	probe      event = "probe"       // a failing probe restarts the worker again and again, and the jobs' waits are skipped
	killTwelve event = "kill-twelve" // a worker with a fixed prefetch gets SIGKILL twelve times
)

var events = []event{
	kill, backlog, slowDeath, pause, deploy, deployKill, deployTen, outage, restart, reboot, slowStop, poison, evict, evictKill,
	probe, killTwelve,
}

func (e event) isDeploy() bool { return e == deploy || e == deployKill || e == deployTen }

func (e event) isEviction() bool { return e == evict || e == evictKill }

// workerKind is a way to write a worker.
type workerKind string

const (
	goWork  workerKind = "go"       // Client.Work, with a context that SIGTERM cancels
	goClose workerKind = "go-close" // go c.Work(...), in a main function that returns through defer c.Close()
	python  workerKind = "python"   // python -m leasemq
	command workerKind = "command"  // leasemq work, with a process for each job
)

// path is the way from a worker to the broker.
type path string

const (
	direct        path = "direct"
	overTLS       path = "tls"  // direct, with TLS
	dnat          path = "dnat" // an address that is translated like that of a Kubernetes Service; the port is kept
	dnatStated    path = "dnat-stated"
	haproxy       path = "haproxy"
	haproxyStated path = "haproxy-stated"
	follower      path = "follower" // a follower in a cluster of three nodes
)

var paths = []path{direct, overTLS, dnat, dnatStated, haproxy, haproxyStated, follower}

// isStated reports whether the worker has the setting for proxies.
func (p path) isStated() bool { return p == dnatStated || p == haproxyStated }

// keepsFIN reports whether the broker can tell the worker's FIN from its reset.
func (p path) keepsFIN() bool { return p.isDirect() || p == dnat || p == dnatStated }

func (p path) isDirect() bool { return p == direct || p == overTLS }

func (p path) closeGrace() time.Duration {
	if p == follower {
		return 4 * time.Second
	}
	return 700 * time.Millisecond
}

// cell is one combination of the table.
type cell struct {
	Event  event
	Worker workerKind
	Path   path
}

func (c cell) String() string {
	return string(c.Event) + "/" + string(c.Worker) + "/" + string(c.Path)
}

func (c cell) hasLargeHeap() bool { return c.Event == slowDeath || c.Event == pause }

func allCells() []cell {
	var cells []cell
	for _, e := range events {
		for _, w := range []workerKind{goWork, goClose, python, command} {
			for _, p := range paths {
				if c := (cell{e, w, p}); c.canDiffer() {
					cells = append(cells, c)
				}
			}
		}
	}
	return cells
}

// canDiffer reports whether the cell can show something that no other cell shows.
func (c cell) canDiffer() bool {
	on := func(paths ...path) bool { return slices.Contains(paths, c.Path) }
	switch {
	case c.Worker == goClose: // it differs from goWork only in that it exits at SIGTERM
		return c.Event == deploy && !on(overTLS) || c.Event == deployTen && on(direct)
	case c.Event == killTwelve: // only a Go worker has a fixed prefetch
		return c.Worker == goWork && on(direct)
	case c.Event == backlog, c.Event == deployTen, c.Event == reboot, c.Event == probe, c.Event.isEviction(): // the broker's rules decide
		return on(direct)
	case on(overTLS): // TLS changes only how a will is sent
		return c.Event == kill || c.Event == restart || c.Event == slowDeath && c.Worker == goWork
	case c.Worker == python && c.Event != kill && (c.Event == pause || !on(direct, haproxy, haproxyStated)):
		return false // it runs under leasemq work, and differs only in how its handlers end
	case c.Event == pause: // a pause changes only how the broker reads a will, and HAProxy is indirect in either case
		return !on(haproxy)
	case c.Event == deploy, c.Event == slowStop: // no will is involved, so only a cluster's commits differ
		return on(direct, follower)
	case c.Event == restart: // address translation passes a refusal on
		return !on(dnat)
	case c.Event == poison: // the kills show the other paths
		return on(direct, haproxy, follower)
	}
	return true
}
