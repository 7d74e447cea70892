package broker

import (
	"bytes"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

func TestAJobThatIsTooLateForItsRetryReportsItsFailure(t *testing.T) {
	r := newRig(t, nil)
	c, s := r.keyed(protocol.GroupRules{})
	id := c.sendToStartWithinASecond()
	c.failOnce(s, "jobs", "the model is offline")
	r.advance(1500 * time.Millisecond)
	a := c.inspectJob(id)
	if a.Ending != protocol.EndingDead || !strings.Contains(a.Error, "could not start again") ||
		!strings.HasSuffix(a.Error, ": the model is offline") {
		t.Errorf("the job has the ending %v and the error %q", a.Ending, a.Error)
	}
}

func TestAWaitLogsAnUnreadableResult(t *testing.T) {
	var lines bytes.Buffer
	r := newRig(t, func(o *Options) {
		o.Logger = slog.New(slog.NewTextHandler(&lines, &slog.HandlerOptions{Level: slog.LevelError}))
	})
	c, s, ids, held := r.leasedJobs(1)
	c.finishWith(s, held[0], "the answer")
	for range 50 { // the broker reads the end of the log from memory
		c.sendBodies("other", strings.Repeat("x", 100_000))
	}
	segment := filepath.Join(r.o.Dir, "log", "00000000000000000000.log")
	data, err := os.ReadFile(segment)
	if err != nil {
		t.Fatal(err)
	}
	at := int64(bytes.Index(data, []byte("the answer")))
	flip(t, segment, at)
	defer flip(t, segment, at)
	if status, _ := c.refusal(protocol.OpWait, &protocol.WaitRequest{MessageID: ids[0]}); status != protocol.Unreadable {
		t.Errorf("the wait gets %v", status)
	}
	if !strings.Contains(lines.String(), "cannot read the result of a job") {
		t.Errorf("the log is %q", &lines)
	}
}

func TestAJobThatIsCancelledAfterAResetHasNoOutput(t *testing.T) {
	r := newRig(t, nil)
	c, s, ids, held := r.leasedJobs(1)
	c.emit(s, held[0], 0, "output of the first run")
	c.finishWith(s, held[0], "result of the first run")
	c.reset(&protocol.ResetGroupRequest{Group: "g", Topic: "jobs", To: protocol.ResetToEarliest})
	c.ok(protocol.OpCancel, 0, &protocol.CancelRequest{MessageID: ids[0]}, nil)
	if a := c.inspectJob(ids[0]); a.Ending != protocol.EndingCancelled || len(a.Result)+len(a.Output) > 0 {
		t.Errorf("the job has the ending %v, the result %q and the output %q", a.Ending, a.Result, a.Output)
	}
}
