package step

import (
	"reflect"
	"runtime"

	"github.com/leasemq/leasemq/internal/work/attempt"
)

// Delivery.Emit has no context, so only the stack can show which of several running functions calls it. The function of a
// step therefore runs below one frame for each binary digit of its attempt.Call.Mark.

func callMarked(mark int, f func()) {
	switch {
	case mark == 0:
		callFunction(f)
	case mark%2 == 0:
		digitZero(mark/2, f)
	default:
		digitOne(mark/2, f)
	}
}

func digitZero(rest int, f func()) { callMarked(rest, f) }
func digitOne(rest int, f func())  { callMarked(rest, f) }

var (
	digitZeroName = runtime.FuncForPC(reflect.ValueOf(digitZero).Pointer()).Name()
	digitOneName  = runtime.FuncForPC(reflect.ValueOf(digitOne).Pointer()).Name()
)

// inspectCaller describes the code that this goroutine runs.
func inspectCaller() (c attempt.Caller) {
	for frames, more := callerFrames(), true; more; {
		var f runtime.Frame
		switch f, more = frames.Next(); f.Function {
		case callFunctionName:
			c.IsFunction = true
		case digitZeroName: // the innermost frame has the highest digit
			c.Mark *= 2
		case digitOneName:
			c.Mark = 2*c.Mark + 1
		case callBranchName, handleName:
			c.IsJobCode = !c.IsFunction
			return c
		}
	}
	return c
}
