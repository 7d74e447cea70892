package main

import (
	"bytes"
	"strings"
	"testing"
	"time"
)

func TestClustersConfirmASendAfterTheirLeaderIsKilled(t *testing.T) {
	single := ours{program: t.TempDir() + "/leasemq"}
	if err := build("../..", single.program); err != nil {
		t.Fatal(err)
	}
	w := workload{size: 1024, flushed: true, failsOver: true, run: failOver}
	for _, p := range []peer{oursCluster{single}, natsCluster{}} {
		t.Run(p.name(), func(t *testing.T) {
			t.Parallel()
			f, err := runOne(t.Context(), &options{flushed: time.Second}, w, p, "", t.TempDir())
			if err != nil || f.FailOver == 0 {
				t.Errorf("got %+v, %v", f, err)
			}
		})
	}
}

func TestTableShowsTheClustersShareOfASingleBroker(t *testing.T) {
	cluster := oursCluster{}.name()
	r := report{Versions: map[string]string{cluster: "1"}, Results: []*result{
		{Work: "send-flushed", Peer: cluster, Rounds: []metrics{{Sent: 630}}},
		{Work: "send-flushed", Peer: sideBySide{}.name(), Rounds: []metrics{{Sent: 1000}}},
	}}
	var out bytes.Buffer
	r.text(&out, true)
	if want := "| 1,000/s | 1,000 - 1,000 | 63 % |"; !strings.Contains(out.String(), want) {
		t.Errorf("no %q in\n%s", want, &out)
	}
}
