package broker

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

func (r *stepRig) reportRunning(receipt []byte, tries ...protocol.ReportedTry) protocol.Status {
	request := &protocol.ReportRunningRequest{Session: r.session, Tries: tries, Receipt: receipt}
	return r.c.call(protocol.OpReportRunning, 0, request).Status
}

func (r *stepRig) listRunning(offset uint64) []protocol.ReportedTry {
	var a protocol.ListRunningAnswer
	r.c.ok(protocol.OpListRunning, 0, &protocol.ListRunningRequest{Group: "t", Topic: "t", Offset: offset}, &a)
	return a.Tries
}

func TestAReportOfRunningStepsIsNotStoredAndEndsWithItsLease(t *testing.T) {
	t.Parallel()
	r := newStepRig(t, nil)
	r.c.sendBodies("t", "job")
	first := r.takeOne()
	r.commit()
	end := r.e.node.Log.Appended()
	if got := r.reportRunning(first, protocol.ReportedTry{Name: "a", BeganAgoMs: 500}); got != protocol.OK {
		t.Fatal(got)
	}
	if r.e.node.Log.Appended() != end {
		t.Error("the report has appended a record")
	}
	r.advance(time.Second)
	if got := r.listRunning(0); !slices.Equal(got, []protocol.ReportedTry{{Name: "a", BeganAgoMs: 1500}}) {
		t.Errorf("a second later, the tries are %+v", got)
	}
	for _, bad := range []protocol.ReportedTry{{}, {Name: "a", RanMs: 1}, {Name: "a", BeganAgoMs: 1 << 63}} {
		if got := r.reportRunning(first, bad); got != protocol.Invalid {
			t.Errorf("%+v is answered with %s", bad, got)
		}
	}

	r.end(first, protocol.CauseFailed)
	r.takeOne()
	if got := r.reportRunning(first, protocol.ReportedTry{Name: "late"}); got != protocol.Stale {
		t.Errorf("the report of the former holder is answered with %s", got)
	}
	if got := r.listRunning(0); len(got) > 0 {
		t.Errorf("the next attempt has the tries %+v", got)
	}
}

func TestReportsOfRunningStepsFillTheirRoomOnlyWhileTheirLeasesLast(t *testing.T) {
	t.Parallel()
	r := newStepRig(t, nil)
	r.c.sendBodies("t", slices.Repeat([]string{"job"}, 40)...)
	jobs := r.take()
	large, text := make([]protocol.ReportedTry, protocol.MaxStepEntries), strings.Repeat("x", protocol.MaxFieldBytes)
	for i := range large {
		large[i] = protocol.ReportedTry{Name: fmt.Sprint(i), Failed: true, ErrorType: text, Error: text}
	}
	refused := slices.IndexFunc(jobs, func(job protocol.LeaseRow) bool {
		return r.reportRunning(job.Receipt, large...) == protocol.LimitExceeded
	})
	if refused < 2 {
		t.Fatalf("the first report without room is number %d", refused)
	}
	for _, job := range jobs[1:refused] {
		r.c.ack(r.session, job.Receipt)
	}
	if got := r.reportRunning(jobs[refused].Receipt, large...); got != protocol.OK {
		t.Errorf("after the acks, the report is answered with %s", got)
	}
	if got := r.listRunning(0); len(got) != len(large) {
		t.Errorf("the oldest report has %d tries left", len(got))
	}
}

func TestRunningStepsNeedTheRightsToLookAtTheGroupAndTheTopic(t *testing.T) {
	t.Parallel()
	r := newStepRig(t, nil)
	r.c.sendBodies("t", "job")
	r.takeOne()
	r.c.addUser("root")
	root := r.as("root")
	for i, right := range []string{"look group:t", "look topic:t", "look t"} {
		root.addUser(fmt.Sprint("user", i), right)
		a := r.as(fmt.Sprint("user", i)).call(protocol.OpListRunning, 0, &protocol.ListRunningRequest{Group: "t", Topic: "t"})
		if hasBoth := right == "look t"; (a.Status == protocol.NotAllowed) == hasBoth || (a.Status == protocol.OK) != hasBoth {
			t.Errorf("a user with %q is answered with %s", right, a.Status)
		}
	}
}
