package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/step"
	"github.com/leasemq/leasemq/client/task"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/admin/messagejson"
)

type stepArgs struct{ N int }

var (
	approvalTask = task.NewWithResult[stepArgs, string]("approval", task.WithSteps())
	fanOutTask   = task.New[stepArgs]("fan-out", task.WithSteps())
	sleeperTask  = task.New[stepArgs]("sleeper", task.WithSteps())
	partTask     = task.NewWithResult[stepArgs, int]("part")
)

// withStepJobs runs a test beside a worker. Its approval waits for the signal "approved", and its fan-out has N children,
// of which number 7 is rejected and number 8 is postponed. Its sleeper is rejected when it wakes.
func withStepJobs(t *testing.T, test func(t *testing.T, s *stepJobs)) {
	simulate(t, func(t *testing.T) {
		s := &stepJobs{t: t, b: newBroker(t)}
		s.c = dial(t, s.b)
		var mux task.Mux
		task.HandleWithResult(&mux, approvalTask, func(ctx context.Context, _ stepArgs) (string, error) {
			step.Run(ctx, "draft\x1b[2J", func(context.Context) (string, error) { return strings.Repeat("x", 300), nil })
			return step.Wait[string](ctx, "approved", time.Hour)
		})
		task.Handle(&mux, fanOutTask, func(ctx context.Context, a stepArgs) error {
			parts := map[int]stepArgs{}
			for i := range a.N {
				parts[i] = stepArgs{i}
			}
			_, err := step.Gather(ctx, "parts", partTask, parts)
			return err
		})
		task.HandleWithResult(&mux, partTask, func(_ context.Context, a stepArgs) (int, error) {
			return a.N * 100, map[int]error{7: client.ErrReject("card declined"), 8: client.ErrPostpone(time.Hour)}[a.N]
		})
		task.Handle(&mux, sleeperTask, func(ctx context.Context, _ stepArgs) error {
			for _, name := range []string{"draft", "reserve"} {
				step.Run(ctx, name, func(ctx context.Context) (string, error) { return step.Key(ctx), nil })
			}
			return cmp.Or[error](step.Sleep(ctx, "nap", 72*time.Hour), client.ErrReject("no"))
		})
		ctx, stop := context.WithCancel(t.Context())
		stopped := make(chan error)
		go func() { stopped <- mux.Work(ctx, s.c) }()
		defer func() { stop(); <-stopped }()
		test(t, s)
	})
}

type stepJobs struct {
	t *testing.T
	b *simulatedBroker
	c *client.Client
}

// startStepJob sends a job, and returns its id when it is suspended.
func startStepJob[R any](s *stepJobs, t *task.Task[stepArgs, R], n int, options ...task.SendOption) string {
	job, err := t.Send(s.t.Context(), s.c.Producer(client.ProducerOptions{Create: true}), stepArgs{n}, options...)
	if err != nil {
		s.t.Fatal(err)
	}
	time.Sleep(2 * time.Second)
	return job.ID.String()
}

// says runs a command, and checks its exit code and that its output has the texts, ignoring the width of columns.
func (s *stepJobs) says(code int, line string, texts ...string) string {
	s.t.Helper()
	r := leasemq(s.t, strings.NewReader(""), append(strings.Fields(line), "--addr", s.b.Addr)...)
	out := strings.Join(columns(r.stdout+r.stderr), "\n")
	for _, text := range texts {
		if r.code != code || !strings.Contains(out, text) || strings.Contains(out, "\x1b") {
			s.t.Fatalf("leasemq %s exits with %d and prints\n%s\nwant %d and %q", line, r.code, out, code, text)
		}
	}
	return r.stdout
}

func TestAnOperatorSeesWhatAJobWaitsForAndSignalsIt(t *testing.T) {
	withStepJobs(t, func(t *testing.T, s *stepJobs) {
		id := startStepJob(s, approvalTask, 0, task.UniqueKey("k"))
		s.says(0, "message show "+id, "tasks suspended 0 0", `draft\x1b[2J run done`, "... (302 bytes)", "approved wait open", "- 59m58s",
			`The job waits for the signal "approved".`)
		s.says(0, "message show -o json "+id, `"state":"suspended"`, `"step":"approved"`, `"awaited":true`, strings.Repeat("x", 300))
		s.says(0, "group suspended tasks", id, `tasks approval 59m58s the signal "approved" {"N":0}`)
		s.says(0, "group suspended tasks -o json", `"step":"approved","kind":"wait"`, `"body":"{\"N\":0}"`)
		s.says(0, "group suspended tasks --step other -o json", "[]")
		s.says(1, "message wait --max-wait 2s "+id, `is suspended in step "approved"`)
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		if _, err := approvalTask.JobByKey(s.c.Producer(client.ProducerOptions{}), "k").Wait(ctx); !errors.Is(err, context.DeadlineExceeded) ||
			!strings.Contains(err.Error(), `suspended in step "approved"`) {
			t.Errorf("a wait returns %v", err)
		}

		s.says(2, "message signal "+id+" approved yes", "must be JSON")
		s.says(2, "message signal "+id, "the name of the signal")
		s.says(0, "message signal "+id+" other", `stored the signal "other"`)
		s.says(0, "message signal "+id+" other 2", "keeps its first value")
		s.says(0, "message signal --key k "+id+" other 3", "stored")
		s.says(2, "message signal --key= "+id+" other 3", "--key needs a value")
		s.says(0, `message signal --topic tasks --unique-key approval:k approved "ann" -o json`, `{"duplicate":false}`)
		s.says(0, "message wait "+id, `"ann"`)
		s.says(1, "message signal "+id+" approved 1", "the job has ended")
		s.says(0, "message show "+id, "approved wait done", "other (k) signal unread")
	})
}

func TestAnOperatorWakesAJobAndRetriesItFromAStep(t *testing.T) {
	withStepJobs(t, func(t *testing.T, s *stepJobs) {
		id := startStepJob(s, sleeperTask, 0)
		retry := "dlq retry --group tasks --id " + id + " --from-step "
		steps := func() []messagejson.Step {
			var shown statusWithSteps
			noError(t, json.Unmarshal([]byte(s.says(0, "message show -o json "+id)), &shown))
			return shown.Steps
		}
		before := steps()
		s.says(1, retry+"reserve", "the job is not dead")
		s.says(0, "message wake "+id, "woke the job")
		s.says(1, "message wait "+id, "is dead")
		s.says(1, "message wake "+id, "not sleeping")
		if out := s.says(0, "message show "+id, "nap sleep done"); strings.Contains(out, "72h") {
			t.Errorf("the sleep has taken two seconds, but shows as\n%s", out)
		}

		s.says(2, "dlq retry --group tasks --everything --from-step reserve", "the --id of one job")
		s.says(2, retry+"reserve --to other", "cannot be used with --to")
		s.says(1, retry+"unknown", `no step "unknown"`)
		s.says(0, "message signal "+id+" approved", "stored")
		s.says(0, retry+"nap --dry-run", "unread signals stay", "approved signal unread")
		s.says(0, retry+"reserve --dry-run", "VALUE\nreserve run done", "nap sleep done", "can happen twice", "nothing was done")
		s.says(0, retry+"reserve -o json", `"done":1`, `"name":"nap"`)
		s.says(1, "message wait --max-wait 2s "+id, `is suspended in step "nap"`)
		if after := steps(); *after[0].Value != *before[0].Value || after[2].Kind != "rewind" || *after[3].Value == *before[1].Value {
			t.Errorf("the steps were %+v, and are %+v", before, after)
		}
	})
}

func TestAResetToARecentTimeKeepsOlderSuspendedJobs(t *testing.T) {
	withStepJobs(t, func(t *testing.T, s *stepJobs) {
		id := startStepJob(s, approvalTask, 0)
		recent := time.Now().Format(time.RFC3339)
		startStepJob(s, partTask, 1)
		s.says(0, "group reset tasks --to "+recent, "1 message comes again, 0 are skipped, 1 suspended job is kept")
		s.says(0, "group reset tasks --to latest --dry-run", "(which ends 1 suspended job)")
		s.says(0, "message signal "+id+` approved "ann"`, "stored")
		s.says(0, "message wait "+id, `"ann"`)
	})
}

func TestAJobThatIsSentWithAChildsPropertiesIsNoChild(t *testing.T) {
	withStepJobs(t, func(t *testing.T, s *stepJobs) {
		id := startStepJob(s, partTask, 1, func(m *client.Message) {
			m.Properties = []client.Property{{Name: codec.PropertyStepKey, Value: "inherited"}, {Name: "tenant", Value: "acme"}}
		})
		if out := s.says(0, "message show "+id, "acme"); strings.Contains(out, "inherited") {
			t.Errorf("the job has the key of its sender:\n%s", out)
		}
	})
}

func TestMessageShowListsTheChildrenThatNeedAttentionFirst(t *testing.T) {
	withStepJobs(t, func(t *testing.T, s *stepJobs) {
		id := startStepJob(s, fanOutTask, 30)
		text := s.says(0, "message show "+id, "1 dead; 1 open; 28 done\n7 child dead", "card declined\n8 child open", "20 more", `the children of "parts"`)
		if strings.Count(text, " child ") != shownChildren {
			t.Errorf("the table is\n%s", text)
		}
		var shown statusWithSteps
		if err := json.Unmarshal([]byte(s.says(0, "message show -o json "+id, `"value":"2900"`)), &shown); err != nil {
			t.Fatal(err)
		}
		children := shown.Steps[0].Children
		if len(children) != 30 || children[0].Error != "card declined" || children[0].Ending != "dead" {
			t.Fatalf("the children are %+v", children)
		}
		s.says(0, "message show "+children[0].ID, "parent "+id)
		s.says(0, "message show -o json "+children[0].ID, fmt.Sprintf(`"parent":%q`, id))
	})
}

func TestSuspendedJobsAreOpenButNotRetrying(t *testing.T) {
	withStepJobs(t, func(t *testing.T, s *stepJobs) {
		first, _ := startStepJob(s, approvalTask, 0), startStepJob(s, approvalTask, 0)
		s.says(0, "group show tasks", "OPEN DELAYED SUSPENDED\ntasks 0 0 0 2 0 2")
		if out := s.says(0, "group show tasks -o json", `"suspended":2`); strings.Contains(out, `"dead":1`) || strings.Contains(out, `"retrying":`) {
			t.Errorf("the group is %s", out)
		}
		s.says(0, "topic list", "tasks: 2 suspended")
		s.says(0, "retry list --all -o json", "[]")
		s.says(0, "retry now --group tasks --everything --dry-run", "0 retrying jobs")
		s.says(0, "group reset tasks --to latest --dry-run", "2 are skipped")
		s.says(0, "task list -o json", `"retrying":0,"suspended":2`, `"failed":0`, `"postponed":0`)
		for name, lost := range map[string]func(context.Context, *client.Client, string) (string, error){
			"not done yet in tasks (2)": lostOfTopic, "has not finished 2 messages": lostOfGroup,
		} {
			if text, err := lost(t.Context(), s.c, "tasks"); err != nil || !strings.Contains(text, name) {
				t.Errorf("the warning is %q with the error %v, want %q", text, err, name)
			}
		}
		s.says(0, "message cancel "+first, "tasks suspended yes")
		s.says(0, "message cancel --group tasks --tag approval", "1 ")
		s.says(0, "topic list", "tasks: nothing open")
	})
}
