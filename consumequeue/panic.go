package consumequeue

import (
	"fmt"
	"runtime/debug"
)

// failOnPanic turns a panic into a call of Options.OnFail. Every background goroutine defers it, because the index
// cannot work without that goroutine and the broker must stop.
func (x *Index) failOnPanic(goroutine string) {
	if r := recover(); r != nil {
		err := fmt.Errorf("consumequeue: panic in the %s: %v\n%s", goroutine, r, debug.Stack())
		x.log.Error("index goroutine died", "goroutine", goroutine, "error", err)
		x.mu.Lock()
		x.panicErr = err
		x.progress.Broadcast()
		x.mu.Unlock()
		x.opt.OnFail(err)
	}
}
