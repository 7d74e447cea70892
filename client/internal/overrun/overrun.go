// Package overrun reports a function that keeps running after its timeout has cancelled its context.
package overrun

import (
	"context"
	"fmt"
	"log/slog"
	"runtime"
	"strings"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/internal/system/worktime"
)

const (
	// grace is how long a function may take to return after its timeout.
	grace = time.Second
	// The stacks of all goroutines are read into a buffer that grows between these sizes.
	minStacksBytes, maxStacksBytes = 256 << 10, 64 << 20
)

const hint = "Go cannot stop the function, so pass its context to the call that blocks; " +
	"to move such jobs to other workers, give the group the rule --on-stalled release, and a suitable --stalled-after"

var lastCallID atomic.Uint32

// Watch calls f, whose context ctx has a timeout. If f is still running shortly after that, another goroutine calls warn
// once, with attributes for slog. They include the stack of f, which is read only if it is logged, because reading it
// pauses the program.
func Watch(ctx context.Context, timeout time.Duration, f func(), warn func(attrs ...any)) {
	id, earliest := callID(lastCallID.Add(1)), time.Now().Add(timeout)
	end := func() time.Time {
		if deadline, ok := ctx.Deadline(); ok && deadline.After(earliest) { // a wait for a budget has moved it
			return deadline.Add(grace)
		}
		return earliest.Add(grace)
	}
	timer := worktime.At(end, func() { warn("timeout", timeout, "hint", hint, "stack", id) })
	defer timer.Stop()
	call(id, f)
}

// callID identifies one call of Watch.
type callID uint32

// call puts id into the goroutine's stack trace, as an argument. Reading the goroutine's own id would cost every job
// microseconds, and a profiler label per call would fragment the program's profiles.
//
//go:noinline
func call(id callID, f func()) callID {
	f()
	return id // a trace shows only the arguments that are still needed
}

// LogValue returns the current stack of the call.
func (id callID) LogValue() slog.Value {
	frame := fmt.Sprintf("/overrun.call(%#x,", uint32(id))
	for stack := range strings.SplitSeq(allStacks(), "\n\n") {
		if above, _, ok := strings.Cut(stack, frame); ok {
			return slog.StringValue(strings.Clone(above[:strings.LastIndexByte(above, '\n')]))
		}
	}
	return slog.StringValue("unavailable")
}

func allStacks() string {
	for size := minStacksBytes; ; size *= 4 {
		buffer := make([]byte, size)
		if n := runtime.Stack(buffer, true); n < size || size >= maxStacksBytes {
			return string(buffer[:n])
		}
	}
}
