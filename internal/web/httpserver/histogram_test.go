package httpserver

import (
	"errors"
	"io"
	"net/http"
	"testing"

	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/client"
	hist "github.com/leasemq/leasemq/internal/container/histogram"
	"github.com/leasemq/leasemq/internal/testing/testwait"
	"github.com/leasemq/leasemq/lease"
)

// scrape reads the metrics as a Prometheus server with native histograms enabled does.
func scrape(t *testing.T, url string) map[string]*dto.MetricFamily {
	t.Helper()
	request, err := http.NewRequest(http.MethodGet, url, nil)
	if err != nil {
		t.Fatal(err)
	}
	request.Header.Set("Accept", "application/vnd.google.protobuf;proto=io.prometheus.client.MetricFamily;encoding=delimited")
	r, err := (&http.Client{Timeout: patience}).Do(request)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()
	families := map[string]*dto.MetricFamily{}
	for d := expfmt.NewDecoder(r.Body, expfmt.ResponseFormat(r.Header)); ; {
		f := new(dto.MetricFamily)
		if err := d.Decode(f); errors.Is(err, io.EOF) {
			return families
		} else if err != nil {
			t.Fatal(err)
		}
		families[f.GetName()] = f
	}
}

// buckets returns the counts of the native buckets, by index.
func buckets(h *dto.Histogram) map[int32]int64 {
	counts, i, number, n := map[int32]int64{}, 0, int32(0), int64(0)
	for _, span := range h.PositiveSpan {
		number += span.GetOffset()
		for range span.GetLength() {
			n += h.PositiveDelta[i]
			counts[number] = n
			number++
			i++
		}
	}
	return counts
}

// The fixed and the native buckets hold the same values.
func TestHistogramsAreOfBothKinds(t *testing.T) {
	h := hist.Histogram{Scale: hist.NewScale(100, 1000, 5000)}
	for _, ms := range []int64{0, 0, 100, 101, 1000, 1000, 1000, 4000, 70_000} {
		h.Add(ms)
	}
	classes := h.Classes()
	d := broker.Distribution{Name: "x_ms", Bounds: h.Scale.Bounds, Counts: hist.Within(classes, h.Scale.Bounds), Sum: h.Sum, Fine: classes}
	var m dto.Metric
	if err := histogram(desc("x_seconds", "x"), &d, msPerSecond).Write(&m); err != nil {
		t.Fatal(err)
	}
	got := m.Histogram
	if got.GetSampleCount() != 9 || got.GetSampleSum() != 77.201 || got.GetZeroCount() != 2 || got.GetSchema() != nativeSchema {
		t.Errorf("%v", got)
	}
	for i, want := range []uint64{3, 7, 8} {
		if n := got.Bucket[i].GetCumulativeCount(); n != want {
			t.Errorf("%d values up to %v s, not %d", n, got.Bucket[i].GetUpperBound(), want)
		}
	}
	// A bucket ends at 2^(number/8) seconds.
	for number, want := range map[int32]int64{-26: 2, 0: 3, 16: 1, 50: 1} {
		if n := buckets(got)[number]; n != want {
			t.Errorf("%d values in native bucket %d, not %d: %v", n, number, want, buckets(got))
		}
	}
}

// A group that has consumed messages has counters and histograms, and an idle group has counters at 0.
func TestMeasuresOfGroups(t *testing.T) {
	e, c := startEngine(t)
	h, url := start(t)
	h.Attach(e)
	send(t, c, "jobs", 5)
	s, held := pop(t, c, "pay", "jobs", 4)
	if err := c.CreateGroupWith(within(t), "idle", client.GroupOptions{}); err != nil {
		t.Fatal(err)
	}
	if err := s.Extend(within(t), held[0], patience); err != nil {
		t.Fatal(err)
	}
	if _, err := s.Ack(within(t), held[0], held[1]); err != nil {
		t.Fatal(err)
	}
	if err := s.Fail(within(t), held[2], "no"); err != nil {
		t.Fatal(err)
	}
	// Ages are whole milliseconds, and a fast machine gets here in less than one.
	testwait.Until(t, "the lease has an age", func() bool { return e.OldestLeases()["pay"] > 0 })
	got := scrape(t, url+"/metrics/groups?group=.*")
	for name, want := range map[string]float64{
		"leasemq_group_lease_renewals_total": 1, "leasemq_group_lease_renewals_refused_total": 0, "leasemq_group_attempts_failed_total": 1,
	} {
		if v := value(t, got, name, "pay"); v != want {
			t.Errorf("%s is %v, not %v: %v", name, v, want, got[name].Metric)
		}
	}
	for _, m := range measureMetrics {
		if v := value(t, got, m.name, "idle"); v != 0 {
			t.Errorf("%s of the idle group is %v", m.name, v)
		}
	}
	if n := len(got["leasemq_group_messages_redelivered_total"].Metric); n != 2*int(lease.Causes) {
		t.Errorf("two groups have %d counters of redeliveries", n)
	}
	if n := len(got["leasemq_group_lease_work_seconds"].Metric); n != 1 {
		t.Errorf("%d groups have a histogram, want only the one with consumers", n)
	}
	if value(t, got, "leasemq_group_lease_oldest_seconds", "pay") <= 0 {
		t.Error("a message is held, and the oldest lease has no age")
	}
	for name, f := range map[string]*dto.MetricFamily{"one group": got["leasemq_group_lease_work_seconds"], "all": scrape(t, url+"/metrics")["leasemq_lease_work_seconds"]} {
		x := f.Metric[0].Histogram
		n := int64(x.GetZeroCount())
		for _, in := range buckets(x) {
			n += in
		}
		if x.GetSampleCount() != 2 || n != 2 || len(x.Bucket) < 10 {
			t.Errorf("%s: 2 acks are %v", name, x)
		}
	}
	if len(scrape(t, url+"/metrics/groups?group=.*&topic=jobs")) != len(groupMetrics) {
		t.Error("of one topic there are measures of the group")
	}
}
