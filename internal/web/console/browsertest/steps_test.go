package browsertest

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/step"
	"github.com/leasemq/leasemq/client/task"
	"github.com/leasemq/leasemq/internal/web/console/consoletest"
)

func TestAPersonSignalsAJobAndFollowsItsChildren(t *testing.T) {
	w := startWork(t)
	id, suspensions := w.StartStepJob()
	b := openTab(t, w.URL)
	b.open("suspended")
	b.shows(`the signal "approved"`)
	b.open("message?id=" + id)
	b.shows("tasks: suspended")
	b.shows(consoletest.Hostile)
	b.press("#content", "Send signal")
	b.press("dialog", "Send")
	b.shows("Enter a value.")
	b.do(`document.getElementById("field-value").value = "null"`)
	b.press("dialog", "Send")
	b.shows("Stored the signal approved")
	<-suspensions
	b.do(`dispatchEvent(new Event("renew"))`)
	b.refresh()
	b.shows("250 open")
	b.shows("The list shows 200 of 250.")
	b.do(`document.querySelector('.steps td.name a').click()`)
	b.until(`document.querySelector('dd a[href$="` + id + `"]')`)
}

// startBranchingJob runs a job in which one branch is rejected, one awaits its retry and one a signal, while the step
// "search" runs until release is closed.
func startBranchingJob(t *testing.T, c *client.Client, release <-chan struct{}) (id string) {
	type branch = func(context.Context) (int, error)
	fails := func(name string, err error) branch {
		return func(ctx context.Context) (int, error) {
			return step.Run(ctx, name, func(context.Context) (int, error) { return 0, err })
		}
	}
	search := func(ctx context.Context) (int, error) {
		select {
		case <-release:
		case <-t.Context().Done():
		}
		return 1, nil
	}
	agent := task.New[task.None]("agent", task.WithSteps())
	var mux task.Mux
	task.Handle(&mux, agent, func(ctx context.Context, _ task.None) error {
		_, err := step.Parallel(ctx, map[string]branch{
			"a": fails("charge", client.ErrReject("card declined")),
			"b": fails("model", client.RetryAfter(errors.New("overloaded"), 10*time.Minute)),
			"c": func(ctx context.Context) (int, error) { return step.Wait[int](ctx, "approved", time.Hour) },
			"d": func(ctx context.Context) (int, error) { return step.Run(ctx, "search", search) },
		})
		return err
	})
	stopped := make(chan error)
	go func() { stopped <- mux.Work(t.Context(), c) }()
	t.Cleanup(func() { <-stopped })
	job, err := agent.Send(t.Context(), c.Producer(client.ProducerOptions{Create: true}), task.None{})
	if err != nil {
		t.Fatal(err)
	}
	return job.ID.String()
}

func TestThePageOfAJobSaysWhereItStands(t *testing.T) {
	w := startWork(t)
	b, release := openTab(t, w.URL), make(chan struct{})
	b.open("message?id=" + startBranchingJob(t, w.Client, release))
	row := func(name string) string {
		return fmt.Sprintf(`[...document.querySelectorAll(".steps tbody tr")].find((r) => r.innerText.trim().startsWith(%q))`, name)
	}
	refreshUntil := func(text string) {
		t.Helper()
		b.do(`clearInterval(window.renewing); window.renewing = setInterval(() => dispatchEvent(new Event("renew")), 300)`)
		b.shows(text)
		b.do(`clearInterval(window.renewing)`)
	}
	wantRow := func(name, pattern string) {
		t.Helper()
		b.until(fmt.Sprintf(`/%s/s.test(%s.innerText)`, pattern, row(name)))
	}
	// The failure has ended before the search was half a second old, so its bar cannot lie at the end of the search.
	bar := func(name string) string { return row(name) + `.querySelector(".track i").getBoundingClientRect()` }
	failsFirst := fmt.Sprintf(`%s.left < %s.left + %[2]s.width * 0.9`, bar("charge"), bar("search"))

	refreshUntil(`The job is running "search". The job will retry "model". The job waits for the signal "approved".`)
	wantRow("search", "running")
	wantRow("charge", "failed.*card declined")
	wantRow("model", "retrying.*1 failed try.*next in 10 min.*overloaded")
	wantRow("approved", "open.*60 min left")
	b.until(row("search") + `.querySelector(".track i.open")`)
	b.until(failsFirst)

	close(release)
	refreshUntil("tasks: retrying")
	wantRow("search", "done")
	wantRow("model", "retrying")
	b.until(failsFirst)
	b.press("#content", "Send signal")
	b.until(`document.getElementById("field-name").value === "approved"`)
}
