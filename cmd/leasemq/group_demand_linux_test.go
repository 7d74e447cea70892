package main

import (
	"fmt"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/goccy/go-yaml"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/internal/testing/testsize"
)

// seriesAt returns the value of a series in the answer to an HTTP request, or -1 if the answer does not have it.
func seriesAt(t *testing.T, url, series string) int {
	t.Helper()
	_, text := getHTTP(t, url)
	for line := range strings.Lines(text) {
		if value, ok := strings.CutPrefix(line, series+" "); ok {
			n, err := strconv.Atoi(strings.TrimSpace(value))
			if err != nil {
				t.Fatal(err)
			}
			return n
		}
	}
	return -1
}

func TestDemandOnEveryNode(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, devCertificates(t))
	setenv(t, addrEnv, nodes.addrs())
	c, err := client.Dial(within(t), nodes.addrs(), client.Options{DialFor: patience})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	// The topic "one" has five jobs of the key a in one queue. The topic "two" has four jobs in two of its queues.
	succeeds(t, "", "topic", "create", "one", "--queues", "1", "--if-not-exists")
	succeeds(t, "", "topic", "create", "two", "--queues", "3", "--if-not-exists")
	producer := c.Producer(client.ProducerOptions{})
	must(producer.SendBatch(within(t), "one", slices.Repeat([]*client.Message{{OrderKey: "a"}}, 5)))
	must(producer.SendBatch(within(t), "one", []*client.Message{{Delay: time.Hour}}))
	for _, queue := range []string{"0", "2"} {
		if r := leasemq(t, strings.NewReader("x\nx\n"), "send", "--topic", "two", "--queue", queue); r.code != exitOK {
			t.Fatal(r.stderr)
		}
	}
	groups := map[string]struct {
		rules        string
		pop          int    // how many jobs of the topic "one" a consumer asks for
		then, update string // what it does with the first job, and the rules that change afterwards
		want         int
	}{
		"default":       {pop: 2, want: 9},
		"fair":          {rules: "--fair", pop: 2, want: 9},
		"paused":        {pop: 2, update: "--pause=1h", want: 2},
		"slow":          {rules: "--max-rate=1 --rate-per=1h", pop: 1, want: 1},
		"capped":        {rules: "--max-in-flight=2", want: 6},
		"key-rate":      {rules: "--max-key-rate=2", want: 6},
		"rated":         {rules: "--max-rate=180 --rate-per=1m", want: 3},
		"ordered":       {rules: "--ordered", pop: 5, want: 5},
		"limited":       {rules: "--max-per-key=2", pop: 5, want: 6},
		"assigned":      {rules: "--assigned", want: 3},
		"retrying":      {rules: "--back-off=fixed --back-off-min=1h", pop: 1, then: "fail", want: 8},
		"back-off-over": {rules: "--back-off=fixed --back-off-min=200ms", pop: 1, then: "fail", want: 9},
		"dead":          {pop: 1, then: "reject", want: 8},
	}
	for name, x := range groups {
		create := "group create " + name + " --if-not-exists --topic one --invisible 1h --session-timeout 5m " + x.rules
		succeeds(t, "", strings.Fields(create)...)
		succeeds(t, "", "group", "update", name, "--topic", "two")
		if x.pop == 0 {
			continue
		}
		s, err := c.Register(within(t), name, client.RegisterOptions{})
		must(nil, err)
		batch, err := s.Pop(within(t), client.PopOptions{Topic: "one", Max: x.pop, Await: patience})
		must(nil, err)
		switch {
		case x.then == "fail":
			must(nil, s.Fail(within(t), batch.Deliveries[0], "failed"))
		case x.then == "reject":
			must(nil, s.Reject(within(t), batch.Deliveries[0], "rejected"))
		case x.update != "":
			succeeds(t, "", "group", "update", name, x.update)
		}
	}
	succeeds(t, "", "group", "create", "unbound", "--if-not-exists")
	await := func(n *testNode, query, group string, want int) {
		t.Helper()
		eventually(t, "the demand of "+group, func() error {
			series := fmt.Sprintf("leasemq_group_demand{group=%q}", group)
			if got := seriesAt(t, "http://"+n.web+"/metrics/groups?group="+query, series); got != want {
				return fmt.Errorf("got %d, want %d", got, want)
			}
			return nil
		})
	}
	for name, x := range groups {
		for _, n := range nodes {
			await(n, name, name, x.want)
		}
		if shown := succeeds(t, "", "group", "show", name, "-o", "json"); object(t, shown.stdout)["demand"] != float64(x.want) {
			t.Errorf("want the demand %d in %s", x.want, shown.stdout)
		}
	}
	await(nodes["a"], "unbound", "unbound", 1)
	await(nodes["a"], "default&topic=one", "default", -1)

	must(nil, nodes["b"].Kill())
	must(nil, nodes["c"].Kill())
	eventually(t, "a node without the others has other metrics, but no demand", func() error {
		code, text := getHTTP(t, "http://"+nodes["a"].web+"/metrics/groups?group=default")
		if code != http.StatusOK || strings.Contains(text, "leasemq_group_demand") {
			return fmt.Errorf("%d %s", code, text)
		}
		return nil
	})
}

// kedaExample is what deploy/keda.yaml says.
type kedaExample struct {
	setup   [][]string // the leasemq commands in its first comment
	command []string   // of a worker
	trigger map[string]string
}

func readKEDAExample(t *testing.T) (x kedaExample) {
	text := read(t, "../../deploy/keda.yaml")
	for line := range strings.Lines(text) {
		if args, ok := strings.CutPrefix(line, "#   leasemq "); ok {
			x.setup = append(x.setup, strings.Fields(args))
		}
	}
	for document := range strings.SplitSeq(text, "\n---\n") {
		var object struct {
			Spec struct {
				Triggers []struct{ Metadata map[string]string }
				Template struct {
					Spec struct{ Containers []struct{ Command []string } }
				}
			}
		}
		if err := yaml.Unmarshal([]byte(document), &object); err != nil {
			t.Fatal(err)
		}
		for _, trigger := range object.Spec.Triggers {
			x.trigger = trigger.Metadata
		}
		for _, c := range object.Spec.Template.Spec.Containers {
			x.command = c.Command
		}
	}
	return x
}

// A controller runs the workers of deploy/keda.yaml by the series that its trigger names. It stops arbitrary workers,
// including busy ones, as Kubernetes does.
func TestWorkersScaleByDemand(t *testing.T) {
	t.Parallel()
	testsize.NeedPrograms(t, "sh", "sleep")
	example := readKEDAExample(t)
	w := &workTest{T: t, broker: startBroker(t, testdir.New(t), "", "--http", "127.0.0.1:0"), dir: t.TempDir()}
	for _, args := range example.setup {
		at(t, w.broker, "", args...)
	}
	at(t, w.broker, "", "group", "update", "inference", "--session-timeout", "5m")
	target, err := url.Parse(example.trigger["url"])
	if err != nil {
		t.Fatal(err)
	}
	metrics := metricsAt.FindStringSubmatch(w.broker.LastLines())[1] + target.RequestURI()
	perWorker, _ := strconv.Atoi(example.trigger["targetValue"])
	if !slices.Contains(example.command, fmt.Sprint("--workers=", perWorker)) {
		t.Fatalf("the target value %d does not match the command %q", perWorker, example.command)
	}
	// Unlike pods, these workers share their ports. The last value of a flag counts.
	example.command = slices.Insert(example.command, slices.Index(example.command, "--"), "--health=127.0.0.1:0")
	w.writeFile("infer", "#!/bin/sh\njob=$(cat); echo $job >>runs; until [ -e finish-$job ]; do sleep 0.05; done\n", 0o755)

	var running, stopped []*workProcess
	scaleTo := func(want int) {
		t.Helper()
		w.await(fmt.Sprint(want, " workers"), func() bool {
			demand := seriesAt(t, metrics, example.trigger["valueLocation"])
			if demand < 0 {
				t.Fatal("the broker's answer does not have the series")
			}
			n := (demand + perWorker - 1) / perWorker
			for len(running) < n {
				running = append(running, w.startArgs(example.command[1:]...))
			}
			for ; len(running) > n; running = running[1:] {
				running[0].cmd.Process.Signal(syscall.SIGTERM)
				stopped = append(stopped, running[0])
			}
			return n == want
		})
	}
	var jobs []string
	for i := range 4 * perWorker {
		jobs = append(jobs, fmt.Sprint(i))
	}
	scaleTo(0)
	at(t, w.broker, strings.Join(jobs, "\n"), "send", "--topic", "prompts")
	scaleTo(4)
	w.awaitLines("runs", len(jobs))
	scaleTo(4) // no job is ready any more
	for i, job := range jobs {
		if err := os.WriteFile(filepath.Join(w.dir, "finish-"+job), nil, 0o644); err != nil {
			t.Fatal(err)
		}
		scaleTo((len(jobs) - i - 1 + perWorker - 1) / perWorker)
	}
	for _, p := range stopped {
		p.wantExit(exitOK)
	}
	if runs := slices.Sorted(slices.Values(w.awaitLines("runs", len(jobs)))); !slices.Equal(runs, jobs) || len(stopped) != 4 {
		t.Errorf("%d workers ran the jobs %v", len(stopped), runs)
	}
	rows, err := dial(t, w.broker).Backlog(within(t), client.BacklogFilter{Group: "inference"})
	if err != nil || rows[0].Settled != uint64(len(jobs)) || rows[0].Open+rows[0].Dead != 0 {
		t.Errorf("the backlog is %+v: %v", rows, err)
	}
}
