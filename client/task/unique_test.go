package task_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/task"
)

func TestTaskThatGetsLessProtectionThanItDeclaresIsReported(t *testing.T) {
	type options = []task.Option
	untilEnded, forADay := task.UniqueUntil(client.UniqueUntilEnded), task.UniqueFor(24*time.Hour)
	for name, x := range map[string]struct {
		charge, export options
		topic          client.TopicOptions // what the topic has before
		want           []string            // parts of the report; nil if there must be none
	}{
		"a rule overrides a time": {
			charge: options{forADay}, export: options{untilEnded},
			want: []string{`task "charge" asks`, "frees a key when its job has ended", `task "export" declares`, "task.Topic"},
		},
		"a time limits a rule": {
			charge: options{task.UniqueFor(2 * time.Second)}, export: options{untilEnded},
			want: []string{`task "export" asks`, "forgets a key after 2s", `task "charge" declares`},
		},
		"the topic has a rule": {
			charge: options{forADay}, topic: client.TopicOptions{UniqueUntil: client.UniqueUntilStarted},
			want: []string{`task "charge" asks`, "leasemq topic update tasks --unique-until window"},
		},
		"the topic has a time": {
			export: options{untilEnded}, topic: client.TopicOptions{UniqueKeyFor: 2 * time.Second},
			want: []string{`task "export" asks`, "leasemq topic update tasks --unique-for"},
		},
		"two times":                {charge: options{forADay}, export: options{task.UniqueFor(time.Second)}},
		"one rule":                 {export: options{untilEnded}},
		"one rule with its bound":  {export: options{untilEnded, task.UniqueFor(time.Minute)}},
		"two rules and long bound": {charge: options{untilEnded, task.UniqueFor(48 * time.Hour)}, export: options{untilEnded}},
	} {
		for _, strict := range []bool{false, true} {
			t.Run(fmt.Sprint(name, ", strict ", strict), func(t *testing.T) {
				withBroker(t, func(t *testing.T, b *testBroker) {
					x.topic.Queues = 1
					check(t, b.client.CreateTopicWith(t.Context(), "tasks", x.topic))
					var mux task.Mux
					task.Handle(&mux, task.New[task.None]("charge", x.charge...), doNothing)
					task.Handle(&mux, task.New[task.None]("export", x.export...), doNothing)
					if strict {
						task.Handle(&mux, task.New[task.None]("strict", task.StrictUnique()), doNothing)
					}
					ctx, cancel := context.WithTimeout(t.Context(), time.Second)
					defer cancel()
					err := mux.Run(ctx, b.client, client.ConsumerOptions{})
					if (err != nil) != (strict && x.want != nil) {
						t.Fatalf("Run returns %v", err)
					}
					report := strings.ReplaceAll(fmt.Sprint(err, b.log.Take()), `\"`, `"`)
					for _, part := range x.want {
						if !strings.Contains(report, part) {
							t.Errorf("%q is missing in %s", part, report)
						}
					}
					if x.want == nil && strings.Contains(report, "protection") {
						t.Errorf("a harmless declaration is reported: %s", report)
					}
				})
			})
		}
	}
}

func TestWorkerThatWeakensTheKeysOfAnotherProgramWarns(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		var first, second task.Mux
		task.Handle(&first, task.New[task.None]("charge", task.UniqueFor(24*time.Hour)), doNothing)
		task.Handle(&second, task.New[task.None]("export", task.UniqueUntil(client.UniqueUntilEnded)), doNothing)
		b.deploy(&first)
		b.deploy(&second)
		if log := b.log.Take(); strings.Count(log, "less protection than before") != 1 {
			t.Errorf("the log is %s", log)
		}
	})
}
