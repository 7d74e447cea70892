package httpapi

import (
	"fmt"
	"testing"

	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

func TestAKeyOfAnotherShardIsRefusedWithThatShard(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		names, keys := []string{"a", "b", "c"}, map[string]string{}
		must(t, plumbing.SetShards(t.Context(), w.admin, &protocol.SetShardsRequest{Name: "a", Names: names}))
		for n := 0; len(keys) < len(names); n++ {
			keys[names[protocol.ShardOfKey(names, fmt.Sprint(n))]] = fmt.Sprint(n)
		}
		w.post("/v1/topics/jobs/messages?order_key="+keys["a"], "x").want(201)
		w.post("/v1/topics/jobs/messages?order_key="+keys["b"], "x").want(400, "wrong_shard", `"shard":"b"`, notStored)
		lines := fmt.Sprintf("{\"key\": %q}\n{\"key\": %q}\n", keys["b"], keys["c"])
		w.post("/v1/topics/jobs/batches", lines).want(200, `"failed":2`, `"shard":"b"`, `"shard":"c"`)
		w.wantStored(1)
	})
}
