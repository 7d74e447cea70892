package httpserver

import (
	"math"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"github.com/leasemq/leasemq/broker"
)

// nativeSchema gives native histograms 8 buckets per power of two, each 9 % wide.
const nativeSchema = 3

// bothHistogram is a histogram with both fixed and native buckets. The library builds constant histograms of only one
// kind, but a metric may carry both. A scraper uses the native buckets if it is configured to, and otherwise the fixed
// ones.
type bothHistogram struct{ fixed, native prometheus.Metric }

func (h bothHistogram) Desc() *prometheus.Desc { return h.fixed.Desc() }

func (h bothHistogram) Write(out *dto.Metric) error {
	var native dto.Metric
	if err := h.native.Write(&native); err != nil {
		return err
	}
	if err := h.fixed.Write(out); err != nil {
		return err
	}
	to, from := out.Histogram, native.Histogram
	to.Schema, to.ZeroThreshold, to.ZeroCount = from.Schema, from.ZeroThreshold, from.ZeroCount
	to.PositiveSpan, to.PositiveDelta = from.PositiveSpan, from.PositiveDelta
	return nil
}

// histogram converts a distribution to a Prometheus histogram, dividing its values by per. It adds native buckets if
// the distribution has fine classes.
func histogram(desc *prometheus.Desc, d *broker.Distribution, per float64, labels ...string) prometheus.Metric {
	fixed, count := make(map[float64]uint64, len(d.Bounds)), uint64(0)
	for i, n := range d.Counts {
		count += n
		if i < len(d.Bounds) {
			fixed[float64(d.Bounds[i])/per] = count
		}
	}
	sum := float64(d.Sum) / per
	m := prometheus.MustNewConstHistogram(desc, count, sum, fixed, labels...)
	if len(d.Fine) == 0 {
		return m
	}
	native, zeros := map[int]int64{}, uint64(0)
	for _, x := range d.Fine {
		if x.Most == 0 {
			zeros = x.Count
			continue
		}
		middle := float64(x.Most) * (1 - 1./128) // a value inside the class, which is up to 3 % wide
		native[int(math.Ceil(math.Log2(middle/per)*(1<<nativeSchema)))] += int64(x.Count)
	}
	n, err := prometheus.NewConstNativeHistogram(desc, count, sum, native, nil, zeros, nativeSchema, prometheus.DefNativeHistogramZeroThreshold, time.Time{}, labels...)
	if err != nil { // the counts disagree; the fixed buckets are always right
		return m
	}
	return bothHistogram{m, n}
}
