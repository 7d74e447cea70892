package outboxrelay

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"flag"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/cpusteal"
	"github.com/leasemq/leasemq/internal/testing/testdb"
	"github.com/leasemq/leasemq/internal/testing/testwait"
)

var (
	backlogRows = flag.Int("rows", 1_000_000, "size of the backlog in BenchmarkRelay, a multiple of 1,000")
	loadTime    = flag.Duration("load", 20*time.Second, "length of the other parts of BenchmarkRelay")
)

// BenchmarkRelay measures a relay process with a broker process. Run it with -benchtime 1x.
func BenchmarkRelay(b *testing.B) {
	program := build(b)
	for _, kind := range []string{testdb.Postgres, testdb.MySQL} {
		b.Run(kind, func(b *testing.B) {
			server := testdb.Start(b, kind)
			b.Run("delay", func(b *testing.B) { measureDelay(b, deploy(b, server, program, 1)) })
			b.Run("inserts", func(b *testing.B) { measureInserts(b, deploy(b, server, program, 1)) })
			b.Run("backlog", func(b *testing.B) { measureBacklog(b, deploy(b, server, program, 1)) })
		})
	}
}

func randomBody() string {
	b := make([]byte, 900)
	rand.Read(b)
	return hex.EncodeToString(b)
}

func (d *deployment) countSent() int {
	topics, err := d.client.ListTopics(d.t.Context())
	must(d.t, err)
	if len(topics) == 0 {
		return 0
	}
	return int(topics[0].Sent)
}

// measureDelay commits 100 rows per second, and measures the time from the start of each commit to its handler.
func measureDelay(b *testing.B, d *deployment) {
	defer cpusteal.Now().ReportTo(b)
	d.startRelayProcess()
	d.awaitLog("this relay is active", 1)
	count := int(*loadTime / (10 * time.Millisecond))
	arrived := make(chan time.Duration, count)
	go d.client.Consumer("g", "t", client.ConsumerOptions{Create: true}).Run(b.Context(), func(_ context.Context, job *client.Delivery) error {
		committed, err := strconv.ParseInt(job.OrderKey(), 10, 64)
		arrived <- time.Since(time.Unix(0, committed))
		return err
	})
	body, ticks := randomBody(), time.Tick(10*time.Millisecond)
	for range count {
		<-ticks
		d.add(d.db, "t", fmt.Sprint(time.Now().UnixNano()), body)
	}
	delays := make([]time.Duration, count)
	for i := range delays {
		delays[i] = <-arrived
	}
	slices.Sort(delays)
	b.ReportMetric(delays[count/2].Seconds()*1000, "p50-ms")
	b.ReportMetric(delays[count*99/100].Seconds()*1000, "p99-ms")
}

// measureInserts has eight writers commit single rows at full speed, first beside a relay and then alone.
func measureInserts(b *testing.B, d *deployment) {
	defer cpusteal.Now().ReportTo(b)
	d.db.SetMaxIdleConns(8)
	var inserted atomic.Int64
	load := func(observe func()) (rate float64) {
		var writers sync.WaitGroup
		m, began := &client.Message{Topic: "t", Body: []byte(randomBody())}, time.Now()
		inserted.Store(0)
		for range 8 {
			writers.Go(func() {
				for ; time.Since(began) < *loadTime; inserted.Add(1) {
					if _, err := d.dialect.Add(b.Context(), d.db, m); err != nil {
						b.Error(err)
						return
					}
				}
			})
		}
		for ; time.Since(began) < *loadTime; time.Sleep(50 * time.Millisecond) {
			observe()
		}
		writers.Wait()
		return float64(inserted.Load()) / time.Since(began).Seconds()
	}
	relay, largest := d.startRelayProcess(), 0
	d.awaitLog("this relay is active", 1)
	b.ReportMetric(load(func() { largest = max(largest, int(inserted.Load())-d.countSent()) }), "inserts/s")
	b.ReportMetric(float64(largest), "largest-backlog")
	d.awaitWaiting()
	kill(relay)
	b.ReportMetric(load(func() {}), "inserts/s-without-relay")
}

// measureBacklog drains a full table, and logs the rate and the relay's memory for each tenth of it.
func measureBacklog(b *testing.B, d *deployment) {
	defer cpusteal.Now().ReportTo(b)
	d.exec("CREATE TABLE thousand (message text)")
	tx := d.begin()
	for i := range 1000 {
		_, err := tx.Exec(fmt.Sprintf(`INSERT INTO thousand VALUES ('{"order_key":"%d","body":"%s"}')`, i, randomBody()))
		must(b, err)
	}
	must(b, tx.Commit())
	for range *backlogRows / 1000 {
		d.exec("INSERT INTO leasemq_outbox (topic, message) SELECT 't', message FROM thousand")
	}
	relay := d.startRelayProcess()
	d.awaitLog("this relay is active", 1)
	var rates []int
	var memory []string
	began, last, before := time.Now(), time.Now(), 0
	for tenth := 1; tenth <= 10; tenth++ {
		sent := before
		for sent < *backlogRows*tenth/10 {
			earlier := sent
			testwait.Until(b, "progress", func() bool {
				time.Sleep(20 * time.Millisecond)
				sent = d.countSent()
				return sent > earlier
			})
		}
		status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", relay.Process.Pid))
		must(b, err)
		memory = append(memory, string(regexp.MustCompile(`VmRSS:\s*(\d+)`).FindSubmatch(status)[1]))
		rates, last, before = append(rates, int(float64(sent-before)/time.Since(last).Seconds())), time.Now(), sent
	}
	b.ReportMetric(float64(*backlogRows)/time.Since(began).Seconds(), "rows/s")
	b.Logf("rows per second: %v; resident KiB: %v", rates, memory)
	if d.awaitWaiting(); d.countSent() != *backlogRows {
		b.Errorf("%d rows became %d jobs", *backlogRows, d.countSent())
	}
}
