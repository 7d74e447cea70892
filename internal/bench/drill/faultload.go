package drill

import (
	"context"
	"strings"
	"time"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/bench/rig"
)

// faultSendsPerS is low, because the injected failures are the subject and three nodes share one machine.
const faultSendsPerS = 400

// FaultLoad is the load of FailOver on a cluster that the caller runs and disturbs.
type FaultLoad struct{ f *failOver }

// RunFaultLoad runs the clients and ledgers of FailOver against addr until disturb returns. It then drains all groups,
// shuts the nodes down, and checks their logs. The nodes are sorted by name, and disturb replaces those that it
// restarts. Refusals by full disks are expected. The report has no times of outages. An error is what kept the function
// from getting a result.
//
// The second producer and the second consumer get only one of the addresses each, so followers often relay them.
func RunFaultLoad(
	ctx context.Context, o RoundsOptions, addr string, nodes []*bench.Child, disturb func(FaultLoad) error,
) (report FailOverReport, err error) {
	f := newFailOver(FailOverOptions{RoundsOptions: o}, &report)
	f.cluster, f.broker, f.addr = &childCluster{nodes: nodes}, nodes[0], addr
	f.load.perS, f.load.mayFill = faultSendsPerS/max(o.Producers, 1), true
	f.load.connect = func(ctx context.Context, addr string, n int) (clients []*client.Client, err error) {
		addrs := strings.Split(addr, ",")
		for i := range n {
			own := addr
			if i == 1 && o.Producers > 1 {
				own = addrs[0]
			} else if i == o.Producers+1 && o.Consumers > 1 {
				own = addrs[len(addrs)-1]
			}
			one, err := rig.DialAll(ctx, own, rig.Quiet("leasemq crash"), 1)
			if err != nil {
				rig.CloseAll(clients)
				return nil, err
			}
			clients = append(clients, one...)
		}
		return clients, nil
	}
	f.load.disturb = func(context.Context) error {
		f.epoch.Store(0) // the leader may change at any time
		return disturb(FaultLoad{f})
	}
	err = f.runClients(ctx)
	f.jobs.wait()
	report.Jobs = f.jobs.verdict
	return report, err
}

// AwaitWhole waits until all nodes have caught up and clients are at work, and returns the leader's index. Call it
// before injecting each failure. It fails after 30 s, or if a node has exited or a client has failed.
func (l FaultLoad) AwaitWhole(ctx context.Context) (leader int, err error) {
	if leader, err = l.f.cluster.awaitWhole(ctx, l.f.watcher); err != nil {
		return 0, err
	}
	l.f.jobs.faults.Add(1)
	l.f.broker = l.f.cluster.nodes[leader]
	l.f.addMetrics(ctx)
	return leader, l.Work(ctx, leader, 0)
}

// Work waits until a send and an ack are confirmed, and then lets the clients work for d. It fails if nothing is
// confirmed for 30 s, if a client fails, or if the given node exits.
func (l FaultLoad) Work(ctx context.Context, node int, d time.Duration) error {
	l.f.broker = l.f.cluster.nodes[node]
	return l.f.traffic(ctx, d)
}
