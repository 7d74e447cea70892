package work

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"os"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
)

// A result or output that cannot be stored is logged, and never changes the outcome: the job's work is done.

var longResultText = fmt.Sprintf("the result is larger than the limit of %d bytes", client.MaxResultBytes)

// attachResult gives the job the result of a done or duplicate line, if the line has one.
func (r *runner) attachResult(l *lease, line *report) {
	switch {
	case line.longResult:
		r.discardResult(l, longResultText)
	case len(line.ResultError) > 0:
		r.discardResult(l, string(line.ResultError))
	case line.ResultBase64 != nil:
		if data, err := base64.StdEncoding.AppendDecode(nil, line.ResultBase64); err != nil {
			r.discardResult(l, "result_base64 is not valid: "+err.Error())
		} else {
			_ = l.SetResult(data)
		}
	case line.Result != nil:
		_ = l.SetResult(line.Result)
	}
}

func (r *runner) discardResult(l *lease, reason string) {
	clienthook.Of(l.Delivery).DiscardResult(reason)
	r.Logger.Warn("a job is done, but its result is discarded", "message", l.ID, "error", reason)
}

// emit appends the data of an output line to the job's output.
func (r *runner) emit(l *lease, line *report) {
	if string(line.Restart) == "true" {
		clienthook.Of(l.Delivery).RestartOutput()
	}
	data := line.data()
	if line.longData { // the client must see the excess, to refuse later output and to tell the readers
		data = make([]byte, client.MaxOutputBytes+1)
	}
	var by clienthook.Emitter
	if l.steps != nil && l.steps.namesOutput {
		by.Step = string(line.Step)
		if line.PossibleSteps != nil {
			_ = json.Unmarshal(line.PossibleSteps, &by.Candidates) // any other value is ignored
		}
	}
	err := clienthook.Of(l.Delivery).StepOutput().Emit(by, l.steps != nil && !l.steps.namesOutput, data)
	if err != nil && !l.outputRefused.Swap(true) {
		r.Logger.Warn("the rest of a job's output is dropped", "message", l.ID, "error", err)
	}
}

// capture keeps the standard output of a per-message process, as its result.
type capture struct {
	pipe    outputPipe
	done    chan struct{} // closed when the fields below are final
	data    []byte
	tooLong bool
}

func startCapture(pipe *os.File) *capture {
	c := &capture{pipe: outputPipe{file: pipe}, done: make(chan struct{})}
	go func() {
		defer close(c.done)
		defer pipe.Close()
		io.Copy(c, &c.pipe)
	}()
	return c
}

// Write accepts everything, so that a process whose output is too long is not blocked.
func (c *capture) Write(b []byte) (int, error) {
	if c.tooLong = c.tooLong || len(c.data)+len(b) > client.MaxResultBytes; !c.tooLong {
		c.data = append(c.data, b...)
	}
	return len(b), nil
}

// finish takes what is left in the pipe. The process and its group must have exited.
func (c *capture) finish() {
	if c != nil {
		c.pipe.finish()
		<-c.done
	}
}

// attachStdout gives the job the standard output of its process as the result, if that was captured.
func (r *runner) attachStdout(l *lease, stdout *capture) {
	switch {
	case stdout == nil:
	case stdout.tooLong:
		r.discardResult(l, longResultText)
	default:
		_ = l.SetResult(stdout.data)
	}
}
