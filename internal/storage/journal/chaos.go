//go:build leasemq_chaos

package journal

import (
	"os"
	"sync/atomic"
	"time"
)

// With the build tag leasemq_chaos, the wall clock is ahead by the duration in the file that LEASEMQ_TEST_CLOCK_OFFSET
// names. A test can thus step the clock of one broker and leave the system's clock alone. Releases never use this tag.
func init() {
	file := os.Getenv("LEASEMQ_TEST_CLOCK_OFFSET")
	if file == "" {
		return
	}
	var offset atomic.Int64
	read := func() {
		text, _ := os.ReadFile(file) // a file that is missing or being written changes nothing
		if d, err := time.ParseDuration(string(text)); err == nil {
			offset.Store(int64(d))
		}
	}
	read()
	go func() {
		for range time.Tick(100 * time.Millisecond) {
			read()
		}
	}()
	wallNow = func() time.Time { return time.Now().Round(0).Add(time.Duration(offset.Load())) }
}
