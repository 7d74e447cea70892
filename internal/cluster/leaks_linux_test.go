package cluster

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/internal/testing/testwait"
)

type resources struct{ goroutines, descriptors, mappings int }

// resourcesInUse counts the mappings of files in dirs only, because the runtime maps memory as it likes.
func resourcesInUse(dirs ...string) resources {
	r := resources{goroutines: runtime.NumGoroutine(), descriptors: len(must(os.ReadDir("/proc/self/fd")))}
	maps := string(must(os.ReadFile("/proc/self/maps")))
	for _, dir := range dirs {
		r.mappings += strings.Count(maps, must(filepath.EvalSymlinks(dir))+"/")
	}
	return r
}

func TestChangesOfLeaderLeakNothing(t *testing.T) {
	// Finalizers would close leaked descriptors. The limit only keeps the long run within the machine's memory.
	defer debug.SetGCPercent(debug.SetGCPercent(-1))
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(512 << 20))
	nodes, names := startCluster(t, false), []string{"a", "b", "c"}
	var dirs []string
	var producers []*client.Producer // one for each node, so two are relayed
	for _, n := range nodes {
		c := must(client.Dial(t.Context(), n.opts.PlainPort.Addr().String(),
			client.Options{DialFor: patience, Logger: slog.New(slog.DiscardHandler)}))
		defer c.Close()
		dirs, producers = append(dirs, n.opts.Broker.Dir), append(producers, c.Producer(client.ProducerOptions{Create: true}))
	}
	var changes int
	change := func(times int) {
		for range times {
			next := names[changes%len(names)]
			changes++
			testwait.NoError(t, func() error {
				if nodes[next].leading.Load() != nil {
					return nil
				}
				for _, n := range nodes {
					_ = n.replica.Transfer(t.Context(), next) // only the leader accepts it
				}
				return fmt.Errorf("node %s does not lead", next)
			})
			ctx, cancel := context.WithTimeout(t.Context(), patience)
			for _, p := range producers {
				must(p.Send(ctx, &client.Message{Topic: "t", Key: "k", Body: []byte("x")}))
			}
			cancel()
			awaitReady(t, nodes)
		}
	}
	change(len(names))
	before, began := resourcesInUse(dirs...), time.Now()
	if before.mappings == 0 {
		t.Fatal("the test sees no mappings")
	}
	times := testsize.Choose(6, 12, 200)
	change(times)
	took := time.Since(began)
	// Pools and files that are opened on demand vary a little. One leak for each change exceeds this.
	const slack = 5
	testwait.NoError(t, func() error {
		after := resourcesInUse(dirs...)
		if after.goroutines > before.goroutines+slack || after.descriptors > before.descriptors+slack ||
			after.mappings > before.mappings+slack {
			return fmt.Errorf("%+v before %d changes of leader, and %+v after them", before, times, after)
		}
		t.Logf("%+v before %d changes of leader, and %+v after them; they took %v", before, times, after, took)
		return nil
	})
}
