//go:build linux

package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"

	"github.com/leasemq/leasemq/client"
)

var httpClient = &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: numCallers}}

// optionsOf returns a message's options under the names that HTTP, JSON lines and Python share.
func optionsOf(m *client.Message) map[string]string {
	options := map[string]string{"tag": m.Tag, "order_key": m.OrderKey, "unique_key": m.UniqueKey}
	if m.Delay > 0 {
		options["delay"] = fmt.Sprint(m.Delay.Milliseconds(), "ms")
	}
	maps.DeleteFunc(options, func(_, value string) bool { return value == "" })
	return options
}

// jsonLines encodes the jobs from first up to end.
func (t *trial) jsonLines(first, end int) (lines []byte) {
	for job := first; job < end; job++ {
		m := t.newMessage(job)
		fields := optionsOf(m)
		fields["body"] = string(m.Body)
		lines = append(append(lines, get(json.Marshal(fields))...), '\n')
	}
	return lines
}

func (t *trial) post(route string, body []byte) []byte {
	response := get(httpClient.Post("http://"+t.apiAddr+"/v1/topics/"+topic+route, "", bytes.NewReader(body)))
	defer response.Body.Close()
	answer := get(io.ReadAll(response.Body))
	if response.StatusCode >= http.StatusMultipleChoices {
		must(fmt.Errorf("POST %s: %s: %s", route, response.Status, answer))
	}
	return answer
}

func (t *trial) postMessage(m *client.Message, query url.Values) []byte {
	for name, value := range optionsOf(m) {
		query.Set(name, value)
	}
	return t.post("/messages?"+query.Encode(), m.Body)
}

func sendOverHTTP(t *trial) {
	t.measureCalls(func(job int) { t.postMessage(t.newMessage(job), url.Values{}) })
	t.checkStored()
}

func sendBatchesOverHTTP(t *trial) {
	const batchSize = 100
	var batches [][]byte
	for first := 0; first < t.numJobs; first += batchSize {
		batches = append(batches, t.jsonLines(first, min(first+batchSize, t.numJobs)))
	}
	t.measure(func() { inParallel(len(batches), func(i int) { t.post("/batches", batches[i]) }) })
	t.checkStored()
}

func waitOverHTTP(t *trial) {
	t.startWorkers()
	t.measureCalls(func(job int) {
		m := t.newMessage(job)
		expect("result", string(t.postMessage(m, url.Values{"wait": {"1m"}})), string(m.Body))
	})
}
