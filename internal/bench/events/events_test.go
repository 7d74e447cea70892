package events

import (
	"bytes"
	"encoding/json"
	"slices"
	"testing"

	"github.com/klauspost/compress/snappy"
)

func TestPoolsHoldValidJSONOfTheMeanSize(t *testing.T) {
	for _, mean := range []int{100, 1024, 64 << 10} {
		pool := Pool(mean)
		for _, event := range pool {
			if !json.Valid(event) {
				t.Fatalf("invalid JSON: %s", event)
			}
		}
		if got := len(slices.Concat(pool...)) / len(pool); got < mean*9/10 || got > mean*11/10 {
			t.Errorf("the mean size is %d, want about %d", got, mean)
		}
	}
}

func TestPoolsAreRepeatable(t *testing.T) {
	if !slices.EqualFunc(Pool(1024), Pool(1024), bytes.Equal) {
		t.Fatal("two pools differ")
	}
}

func TestEventsShrinkModeratelyAndMoreInBatches(t *testing.T) {
	batch := Pool(1024)[:512]
	plain, singly := slices.Concat(batch...), 0
	for _, event := range batch {
		singly += len(snappy.Encode(nil, event))
	}
	alone, together := 100*singly/len(plain), 100*len(snappy.Encode(nil, plain))/len(plain)
	t.Logf("%d%% alone, %d%% in a batch", alone, together)
	if alone < 50 || alone > 80 || together < 25 || together > 45 {
		t.Fatal("want 50 to 80% alone, and 25 to 45% in a batch")
	}
}

func TestRenumberChangesOnlyTheNumberOfACopy(t *testing.T) {
	const original = `{"seq":"00000001","type":"order.paid"}`
	event := []byte(original)
	if got := string(Renumber(event, 42)); got != `{"seq":"00000042","type":"order.paid"}` || string(event) != original {
		t.Fatalf("got %s from %s", got, event)
	}
}
