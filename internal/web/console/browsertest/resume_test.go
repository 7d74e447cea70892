package browsertest

import (
	"fmt"
	"net/http"
	"net/url"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/internal/web/console/consoletest"
	"github.com/leasemq/leasemq/protocol"
)

// stepJob is a job whose steps a test stores, in place of a worker.
type stepJob struct {
	*consoletest.Work
	session *client.Session
	topic   string
	held    *client.Delivery
}

// sendStepJob sends a job to the topic "orders", and leases it.
func sendStepJob(w *consoletest.Work) *stepJob {
	w.T.Helper()
	m := &client.Message{Topic: "orders", Tag: "checkout", Body: []byte(`{"order_id":77}`)}
	if _, err := w.Client.Producer(client.ProducerOptions{Create: true}).Send(w.T.Context(), m); err != nil {
		w.T.Fatal(err)
	}
	return leaseJob(w, "orders")
}

func leaseJob(w *consoletest.Work, topic string) *stepJob {
	w.T.Helper()
	s, err := w.Client.Register(w.T.Context(), topic, client.RegisterOptions{Create: true})
	j := &stepJob{Work: w, session: s, topic: topic}
	j.check(err)
	j.pop()
	return j
}

func (j *stepJob) check(err error) {
	j.T.Helper()
	if err != nil {
		j.T.Fatal(err)
	}
}

func (j *stepJob) pop() {
	j.T.Helper()
	batch, err := j.session.Pop(j.T.Context(), client.PopOptions{Topic: j.topic, Max: 1, Await: consoletest.Patience, Invisible: time.Hour})
	if j.check(err); len(batch.Deliveries) == 0 {
		j.T.Fatal("the job is not ready")
	}
	j.held = batch.Deliveries[0]
}

func (j *stepJob) store(changes ...plumbing.StepChange) {
	j.T.Helper()
	_, _, err := clienthook.Of(j.held).ChangeSteps(j.T.Context(), changes)
	j.check(err)
}

func (j *stepJob) suspendIn(changes ...plumbing.StepChange) {
	j.T.Helper()
	j.store(changes...)
	_, err := j.session.ChangeInvisible(j.T.Context(), []client.Change{{Delivery: j.held, Cause: client.CauseSuspended}})
	j.check(err)
}

func (j *stepJob) reject() { j.check(j.session.Reject(j.T.Context(), j.held, "no")) }

func (j *stepJob) page() string { return "message?id=" + j.held.ID.String() }

func savedRun(name string, took time.Duration) plumbing.StepChange {
	return plumbing.StepChange{Op: protocol.SaveValue, Name: name, Value: []byte("1"), Duration: took}
}

func (b *tab) sendSignal(value string) {
	b.t.Helper()
	b.press("#content", "Send signal")
	b.do(fmt.Sprintf(`document.getElementById("field-value").value = %q`, value))
	b.press("dialog", "Send")
	b.shows("Stored the signal")
}

func TestAFinishedJobShowsHowLongItsStepsReallyTook(t *testing.T) {
	j := sendStepJob(startWork(t))
	b := openTab(t, j.URL)
	j.suspendIn(savedRun("pack", 4*time.Hour), savedRun("label", time.Hour), plumbing.StepChange{Op: protocol.StartSleep, Name: "nap", Duration: 72 * time.Hour})
	b.show("suspended?q=order_id:77")
	b.showsRow(`{"order_id":77}`, "nap")
	b.show(j.page())
	b.press("#content", "Wake")
	b.press("dialog", "Wake it")
	b.shows("Woke the job")
	for _, turn := range []string{"turn 1", "turn 2"} {
		j.pop()
		j.suspendIn(plumbing.StepChange{Op: protocol.AwaitSignal, Name: turn, Key: "chat", Duration: 72 * time.Hour})
		b.show("suspended")
		b.show(j.page())
		b.shows(`waits for the signal "chat"`)
		b.sendSignal(`"hello"`)
	}
	j.pop()
	j.Act("signal", url.Values{"id": {j.held.ID.String()}, "name": {"chat"}, "key": {"third"}, "value": {"3"}}, http.StatusOK, nil)
	_, err := j.session.Ack(t.Context(), j.held)
	j.check(err)

	b.show("suspended")
	b.show(j.page())
	b.shows("finished without reading 1 signal")
	b.showsRow("key third", "unread")
	b.showsRow("turn 2", `"hello"`)
	b.until(`!/days|Send signal|Retry from here/.test(content.innerText)`)
	b.until(`(([pack, label]) => Math.abs(pack.offsetWidth - 4 * label.offsetWidth) < 6 && label.offsetLeft > 2 * label.offsetWidth)(document.querySelectorAll(".track i"))`)
	if texts := eval[[]string](b, faint); len(texts) > 0 {
		t.Errorf("too little contrast in %q", texts)
	}
}

func TestAPersonReplacesASignalAndRetriesFromAStep(t *testing.T) {
	j := sendStepJob(startWork(t))
	b := openTab(t, j.URL)
	j.suspendIn(savedRun("check", 0), savedRun(consoletest.Hostile, 0), plumbing.StepChange{Op: protocol.AwaitSignal, Name: "approved"})
	j.Act("signal", url.Values{"id": {j.held.ID.String()}, "name": {"approved"}}, http.StatusOK, nil)
	j.pop()
	j.store(plumbing.StepChange{Op: protocol.MarkUncaught, Name: "approved"})
	j.reject()
	b.show(j.page())
	b.showsRow("Failed step", "approved", "could not read its signal")
	b.sendSignal(`"ann"`)
	b.showsRow("wait", `"ann"`)
	b.press("#content", "Retry")

	j.pop()
	j.store(plumbing.StepChange{Op: protocol.NoteFailure, Name: "charge", Key: "Declined", Value: []byte("no funds")}, savedRun("release", 0))
	j.check(j.session.Reject(t.Context(), j.held, `step "charge" failed and "release" followed: dlq retry --from-step`))
	b.shows("retried 1 message")
	b.show("suspended")
	b.show(j.page())
	b.showsRow("Failed step", "charge", "A plain retry runs this step again")
	b.until(`document.querySelector("tr.failing").textContent.includes("Declined: no funds")`)
	b.press(".steps tr:nth-child(2)", "Retry from here")
	b.shows("these steps: " + consoletest.Hostile + ", approved, charge, release.")
	b.shows("must be sent again: approved.")
	b.press("dialog", "Forget and retry")
	b.shows("Retried the job")
	b.release()
	b.showsRow("retried from here")
	j.pop()
	if left, _, err := clienthook.Of(j.held).ListSteps(t.Context(), ""); err != nil || len(left.Steps) != 2 || left.Steps[0].Name != "check" || left.Rewinds != 1 {
		t.Errorf("the job has %+v, %v", left, err)
	}
}

func TestARetryOfAChildPointsToItsDeadParent(t *testing.T) {
	parent := sendStepJob(startWork(t))
	b := openTab(t, parent.URL)
	id := parent.held.ID.String()
	part := &client.Message{Topic: "parts", Properties: []client.Property{{Name: "leasemq-parent", Value: id}}}
	parent.store(plumbing.StepChange{Op: protocol.SendChild, Name: "mail", Child: &client.Message{Topic: "mails", Properties: part.Properties}})
	parent.store(plumbing.StepChange{Op: protocol.BeginGather, Name: "build"})
	parent.suspendIn(plumbing.StepChange{Op: protocol.AddChild, Name: "build", Child: part}, plumbing.StepChange{Op: protocol.AwaitChildren, Name: "build"})
	child := leaseJob(parent.Work, "parts")
	child.reject()
	parent.pop()
	parent.check(parent.session.Reject(t.Context(), parent.held, "repair the child "+child.held.ID.String()+" first"))
	b.show(parent.page())
	b.showsRow("Failed step", "Repair the dead child")

	leaseJob(parent.Work, "mails").reject()
	var retried map[string]any
	if parent.Act("retry", url.Values{"group": {"mails"}, "all": {"1"}}, http.StatusOK, &retried); retried["dead_parents"] != nil {
		t.Errorf("the parent does not await the mail, but the answer is %v", retried)
	}
	b.show(child.page())
	b.shows(id + " is dead")
	b.show("failed?group=parts")
	b.press("tbody", "Retry")
	b.press("dialog", "Retry")
	b.shows("The parent is still dead, so retry it too: " + id)

	child.pop()
	child.reject()
	child.Act("drop", url.Values{"group": {"parts"}, "all": {"1"}}, http.StatusOK, nil)
	b.show(parent.page())
	b.showsRow("Failed step", "A plain retry does not repair")
}

func TestAResetCountsSuspendedJobsSeparately(t *testing.T) {
	j := sendStepJob(startWork(t))
	j.suspendIn(plumbing.StepChange{Op: protocol.AwaitSignal, Name: "approved"})
	b := openTab(t, j.URL)
	b.show("group?group=orders")
	for to, want := range map[string]string{"latest": "without their remaining steps: 1.", "1ms": "keep waiting: 1."} {
		b.press("#actions", "Reset position")
		b.do(fmt.Sprintf(`document.querySelector("dialog input").value = %q`, to))
		b.press("dialog", "Preview")
		b.shows(want)
		b.press("dialog", "Back")
	}
}
