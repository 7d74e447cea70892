package jobsearch

import (
	"bytes"
	"runtime"
	"testing"

	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/clienttest"
)

func TestAFilterKeepsOnlyTheBodyThatItCompares(t *testing.T) {
	const numBodies, bodyBytes = 16, 1 << 20
	liveBytes := func() int {
		var m runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&m)
		return int(m.HeapAlloc)
	}
	withDelayedNeedle(t, func(t *testing.T, _ *brokertest.Server, c *client.Client) {
		producer := c.Producer(client.ProducerOptions{})
		for range numBodies {
			m := &client.Message{Topic: "t", Queue: new(0), Body: make([]byte, bodyBytes)}
			if _, err := producer.Send(t.Context(), m); err != nil {
				t.Fatal(err)
			}
		}
		page, err := c.Peek(t.Context(), "t", 0, 0, numBodies)
		if err != nil || len(page.Messages) != numBodies {
			t.Fatal(page, err)
		}
		f, _ := NewFilter("needle", nil)
		before := liveBytes()
		for _, m := range page.Messages {
			f.Selects(m, "")
		}
		if grown := liveBytes() - before; grown > numBodies*bodyBytes/2 {
			t.Errorf("the filter and the page keep %d MiB", grown>>20)
		}
		runtime.KeepAlive(f)
		runtime.KeepAlive(page)
	})
}

func TestAFieldIsFoundWithoutDecodingTheWholeBody(t *testing.T) {
	body := append(append([]byte("["), bytes.Repeat([]byte("{},"), 1<<18)...), `{"id": 17}]`...)
	d := clienttest.NewDelivery(t, &client.Message{Topic: "t", Body: body})
	s := &search{terms: parseTerms("id:17")}
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	found := s.matches(&d.StoredMessage)
	runtime.ReadMemStats(&after)
	const maxCopies = 8 // the body, its lower case, and the decompressor's tables
	if allocated := int(after.TotalAlloc - before.TotalAlloc); !found || allocated > maxCopies*len(body) {
		t.Errorf("found is %t, after allocating %d times the body's size", found, allocated/len(body))
	}
}
