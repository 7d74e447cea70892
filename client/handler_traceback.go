package client

import (
	"fmt"
	"path"
	"runtime"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/leasemq/leasemq/internal/text/errorprint"
	"github.com/leasemq/leasemq/protocol"
)

// MaxTracebackBytes is the maximum length of a stored traceback.
const MaxTracebackBytes = protocol.MaxTracebackBytes

// maxFileBytes is the maximum length of the file name in a stored error.
const maxFileBytes = 100

// TracedError adds a place and a traceback to the error that a handler returns. It may be wrapped, and does not change
// the outcome. A panic gets both automatically, and WithStack adds them to a Go error.
//
// The stored error ends with the place, as in "no such account [at charge.go:42]". Errors from different places have
// different ErrorKinds. Client.ShowAttempts returns the traceback of a job's last failure.
type TracedError struct {
	Err error // must not be nil
	// File and Line say where the error was raised. They are ignored unless both are set. Use a file name that is the
	// same on every machine. Only its last 100 bytes are stored.
	File string
	Line int
	// Traceback is any text that explains the error, such as a stack or the end of a program's standard error. Only its
	// last MaxTracebackBytes are stored. It is omitted if the broker is low on disk space.
	Traceback string
}

// Error returns the text of Err.
func (e *TracedError) Error() string { return e.Err.Error() }

// Unwrap returns Err.
func (e *TracedError) Unwrap() error { return e.Err }

// WithStack wraps err in a *TracedError with the place and the stack of its caller. It returns nil if err is nil.
func WithStack(err error) error {
	if err == nil {
		return nil
	}
	return traceOf(err, callersOfCaller())
}

// callersOfCaller returns the stack above the function that calls it, innermost frame first.
func callersOfCaller() (stack []runtime.Frame) {
	var pcs [100]uintptr
	frames := runtime.CallersFrames(pcs[:runtime.Callers(3, pcs[:])])
	for more := true; more; {
		var frame runtime.Frame
		frame, more = frames.Next()
		stack = append(stack, frame)
	}
	return stack
}

// tracePanic returns the place and the stack of the panic from which the calling goroutine is recovering. If a wrapper
// has recovered and panicked again, they are those of the first panic.
func tracePanic(err error) *TracedError {
	stack := callersOfCaller()
	for i, frame := range slices.Backward(stack) {
		if frame.Function == "runtime.gopanic" {
			stack = stack[i:]
			break
		}
	}
	for len(stack) > 1 && (strings.HasPrefix(stack[0].Function, "runtime.") ||
		strings.HasPrefix(stack[0].Function, "internal/runtime/")) {
		stack = stack[1:]
	}
	return traceOf(err, stack)
}

// traceOf wraps err with as many of the innermost frames of a stack as a traceback can hold.
func traceOf(err error, stack []runtime.Frame) *TracedError {
	var b strings.Builder
	for _, frame := range stack {
		text := fmt.Sprintf("%s\n\t%s:%d\n", frame.Function, frame.File, frame.Line)
		if b.Len()+len(text) > MaxTracebackBytes {
			break
		}
		b.WriteString(text)
	}
	return &TracedError{Err: err, File: path.Base(stack[0].File), Line: stack[0].Line, Traceback: b.String()}
}

// withPlace appends a place to a reason, if both its parts are set. A long reason is cut so that the place still fits.
func withPlace(reason, file string, line int) string {
	if file == "" || line <= 0 {
		return reason
	}
	place := reasonText(errorprint.Place(lastBytes(file, maxFileBytes), line))
	if room := protocol.MaxFieldBytes - len(place); len(reason) > room {
		reason = strings.ToValidUTF8(reason[:room], "")
	}
	return reason + place
}

// lastBytes returns at most the last n bytes of s, as valid UTF-8.
func lastBytes(s string, n int) string {
	s = strings.ToValidUTF8(s[max(len(s)-n-utf8.UTFMax, 0):], "\uFFFD")
	return strings.ToValidUTF8(s[max(len(s)-n, 0):], "")
}

// tracebacksOf returns the traceback to store for each change, or nil if none has one.
func tracebacksOf(changes []Change) (tracebacks []string) {
	for i := range changes {
		if x := &changes[i]; x.Traceback != "" && (x.Cause == CauseFailed || x.Cause == CauseReject) {
			if tracebacks == nil {
				tracebacks = make([]string, len(changes))
			}
			tracebacks[i] = lastBytes(x.Traceback, MaxTracebackBytes)
		}
	}
	return tracebacks
}

// maxReasonBytes is how much of a handler's error text is logged.
const maxReasonBytes = 4 << 10

// shortened truncates s for the log. A truncated result is a copy, so it does not keep s in memory.
func shortened(s string) string {
	if len(s) <= maxReasonBytes {
		return s
	}
	n := maxReasonBytes
	for n > maxReasonBytes-utf8.UTFMax && !utf8.RuneStart(s[n]) {
		n--
	}
	return s[:n] + " ..."
}

// reasonText converts s to what the broker stores: one line of at most protocol.MaxFieldBytes bytes. Invalid UTF-8
// becomes U+FFFD, and control characters become spaces.
func reasonText(s string) string {
	if len(s) <= protocol.MaxFieldBytes && utf8.ValidString(s) && strings.IndexFunc(s, unicode.IsControl) < 0 {
		return s
	}
	b := make([]byte, 0, protocol.MaxFieldBytes)
	for _, r := range s {
		if unicode.IsControl(r) {
			r = ' '
		}
		if len(b)+utf8.RuneLen(r) > protocol.MaxFieldBytes {
			break
		}
		b = utf8.AppendRune(b, r)
	}
	return string(b)
}
