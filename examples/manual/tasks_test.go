package manual

import (
	"context"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/task"
	"github.com/leasemq/leasemq/client/task/tasktest"
)

type WelcomeArgs struct {
	User int `json:"user"`
}

var Welcome = task.New[WelcomeArgs]("mail.welcome", task.Retries(5), task.Timeout(time.Minute))

func TestTaskRunsOnABroker(t *testing.T) {
	ctx, stop, c := connect(t)
	welcomed := 0
	sendWelcome := func(_ context.Context, user int) error {
		welcomed = user
		stop()
		return nil
	}

	producer := c.Producer(client.ProducerOptions{Create: true})
	job, err := Welcome.Send(ctx, producer, WelcomeArgs{User: 7}, task.Delay(time.Second))
	must(t, err)

	var mux task.Mux
	task.Handle(&mux, Welcome, func(ctx context.Context, a WelcomeArgs) error {
		return sendWelcome(ctx, a.User)
	})
	err = mux.Work(ctx, c, client.Handlers(10))
	must(t, err)

	if _, err := job.Wait(t.Context()); err != nil || welcomed != 7 {
		t.Errorf("user %d was welcomed, %v", welcomed, err)
	}
}

func TestTaskRunsWithoutABroker(t *testing.T) {
	var welcomed []int
	var mux task.Mux
	task.Handle(&mux, Welcome, func(_ context.Context, a WelcomeArgs) error {
		welcomed = append(welcomed, a.User)
		return nil
	})
	signUp := func(ctx context.Context, s task.Sender, user int) {
		_, err := Welcome.Send(ctx, s, WelcomeArgs{User: user})
		must(t, err)
	}

	q := tasktest.New(t, &mux)
	signUp(t.Context(), q, 7)
	if sent := tasktest.Sent(q, Welcome); len(sent) != 1 {
		t.Errorf("sent %v", sent)
	}
	q.Drain() // runs the jobs on this goroutine

	if !slices.Equal(welcomed, []int{7}) {
		t.Errorf("the users %v were welcomed", welcomed)
	}
}

func TestTasksPageShowsTheTestedCode(t *testing.T) {
	checkPageShowsTestedCode(t, "tasks-go.md", "tasks_test.go")
}

func checkPageShowsTestedCode(t *testing.T, pageName, testFile string) {
	unindented := func(path string) string {
		text, err := os.ReadFile(path)
		must(t, err)
		return strings.ReplaceAll(string(text), "\t", "")
	}
	page := unindented("../../docs/" + pageName)
	blocks, tested := strings.Split(page, "```go\n")[1:], unindented(testFile)
	if len(blocks) == 0 {
		t.Error("the page has no examples")
	}
	for _, block := range blocks {
		if code, _, _ := strings.Cut(block, "```"); !strings.Contains(tested, code) {
			t.Errorf("this example is not tested:\n%s", code)
		}
	}
}
