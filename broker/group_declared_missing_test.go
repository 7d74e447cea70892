package broker

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

func TestAWorkerThatMayOnlyConsumeIsRefusedOnlyForAScheduleThatIsMissing(t *testing.T) {
	t.Parallel()
	const command = "leasemq schedule put t --topic jobs --every 1h --tag t"
	put := func(root *conn, name, topic, tag string) {
		message, _ := (&codec.Message{Tag: tag}).Append(nil)
		root.ok(protocol.OpPutSchedule, protocol.FlagCreate, &protocol.Schedule{Name: name, Topic: topic, EveryMs: 5000, Message: message}, new(protocol.PutScheduleAnswer))
	}
	shards := []string{"a", "b"}
	owner := protocol.ShardOfKey(shards, "t")
	beShard := func(i int) func(root *conn) {
		return func(root *conn) {
			root.ok(protocol.OpSetShards, 0, &protocol.SetShardsRequest{Name: shards[i], Names: shards, Force: true}, nil)
		}
	}
	for name, x := range map[string]struct {
		prepare func(root *conn)
		command string // empty if the worker starts
	}{
		"missing": {func(*conn) {}, command},
		"without its topic": {
			func(root *conn) { root.ok(protocol.OpDeleteTopic, 0, &protocol.NameRequest{Name: "jobs"}, nil) },
			"leasemq topic create jobs --if-not-exists && " + command,
		},
		"its name is taken on another topic": {
			func(root *conn) { put(root, "t", "others", "t") }, "leasemq schedule put t.jobs --topic jobs --every 1h --tag t",
		},
		"with other times":   {prepare: func(root *conn) { put(root, "t", "jobs", "t") }},
		"under another name": {prepare: func(root *conn) { put(root, "nightly", "jobs", "t") }},
		"paused": {prepare: func(root *conn) {
			put(root, "t", "jobs", "t")
			root.ok(protocol.OpChangeSchedule, 0, &protocol.ChangeScheduleRequest{Name: "t", Change: protocol.PauseSchedule}, new(protocol.ChangeScheduleAnswer))
		}},
		"on its shard":     {beShard(owner), command},
		"on another shard": {prepare: beShard(1 - owner)},
	} {
		t.Run(name, func(t *testing.T) {
			f := newDeployment(t, nil)
			f.c.createGroup("g", protocol.GroupRules{})
			x.prepare(f.c)
			f.c.addUser("root")
			f.as("root").addUser("worker", "consume group:g", "consume topic:jobs")
			f.c = f.as("worker")
			d := f.code(protocol.GroupRules{}, protocol.UniqueRule{}, time.Hour)
			a := f.c.call(protocol.OpDeclare, 0, d)
			if x.command == "" && a.Status != protocol.OK || x.command != "" && !strings.HasSuffix(string(a.body), "run: "+x.command) {
				t.Errorf("want the command %q, got %s: %q", x.command, a.Status, a.body)
			}
			f.declare(f.c.register("g", "begun").Session, d) // a worker that has begun is never refused
		})
	}
}

func TestARefusalCutsNoCommandShort(t *testing.T) {
	t.Parallel()
	f := newDeployment(t, nil)
	f.c.createGroup("g", protocol.GroupRules{})
	f.c.addUser("root")
	f.as("root").addUser("worker", "consume group:g", "consume topic:jobs")
	d := &protocol.DeclareRequest{Group: "g", Topic: "jobs"}
	for i := range 1000 {
		d.Tasks = append(d.Tasks, protocol.UniqueRule{Tag: fmt.Sprintf("%0100d", i), ForMs: 3_600_000, Declared: true})
	}
	text := string(f.as("worker").call(protocol.OpDeclare, 0, d).body)
	if !strings.Contains(text, "of 1000 commands") || !strings.HasSuffix(text, "--unique-for 1h") {
		t.Errorf("the refusal is %.300q...%q", text, text[max(len(text)-100, 0):])
	}
}
