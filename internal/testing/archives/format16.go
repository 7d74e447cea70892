package archives

import (
	"bytes"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/snapshot"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// HasFeaturesOf16 reports whether the archive holds what WriteFormat16 leaves.
func (a Archive) HasFeaturesOf16() bool {
	return a.Format >= 16 && (a.isCluster() || strings.Contains(a.Name, "-features."))
}

// WantAllOfFormat16 fails if the directory lacks a record, a value or a snapshot row that format 16 has added. It does
// not ask for the copies of blocks, which only retention writes.
func (d Directory) WantAllOfFormat16(t *testing.T) {
	t.Helper()
	const dir = "data"
	disk, found := NewDisk(), map[string]bool{}
	for name, f := range d {
		if usesFS(name) {
			disk.Put(filepath.Join(dir, name), f.bytes())
		}
	}
	log, err := mmaplog.OpenReader(disk, dir)
	must(t, err)
	defer log.Close()
	_, err = log.Scan(0, func(r mmaplog.Record) error { return noteTraits(r, found) })
	must(t, err)
	store := snapshot.NewStore(disk, filepath.Join(dir, "snapshots"))
	positions, err := store.List()
	must(t, err)
	_, err = store.Read(slices.Max(positions), func(kind codec.RowKind, row []byte) (err error) {
		found[numbered("row", kind)] = true
		var topic codec.TopicRulesRow
		if kind == codec.RowTopicRules {
			err = topic.Decode(row)
		}
		for _, rule := range topic.Rules {
			found[numbered("topic rule", rule.Number)] = true
		}
		return err
	})
	must(t, err)

	missing := slices.Concat(
		[]string{"all members in one block", "a worker's filter", "an origin"},
		[]string{"output", "a late failure", "a shared key"},
		allNumbered("record", codec.TypeBlock, codec.TypeKeyOverride, codec.TypeTaskGroups, codec.TypeWorker),
		allNumbered("booking", codec.BookingMade, codec.BookingRaised, codec.BookingLowered),
		allNumbered("source", uint8(protocol.SourceProvisional), codec.SourceStatingTopic,
			codec.SourceBase+uint8(protocol.SourceProfile)),
		allNumbered("rule", 33, 34, 35, 36, 37, 38, 39, 40),
		allNumbered("topic rule", 202),
		allNumbered("step", codec.StepRetry, codec.StepAwaitOnly, codec.StepAwaitAlso, codec.StepResume),
		allNumbered("change", codec.ChangeStillRetrying),
		allNumbered("row", codec.RowAccount, codec.RowJobTries, codec.RowKeyOverride, codec.RowKeyTag,
			codec.RowKeyWindow, codec.RowStepOutput, codec.RowStepTries, codec.RowTaskGroups, codec.RowWorker),
	)
	if missing = slices.DeleteFunc(missing, func(trait string) bool { return found[trait] }); len(missing) > 0 {
		t.Errorf("the directory lacks %q", missing)
	}
}

func numbered[N ~uint8 | ~uint16 | ~int](what string, number N) string {
	return fmt.Sprint(what, " ", int(number))
}

func allNumbered[N ~uint8 | ~uint16 | ~int](what string, numbers ...N) (traits []string) {
	for _, number := range numbers {
		traits = append(traits, numbered(what, number))
	}
	return traits
}

// noteTraits adds the type of a record to found, and the values in it that WantAllOfFormat16 asks for.
func noteTraits(r mmaplog.Record, found map[string]bool) error {
	note := func(trait string, has bool) { found[trait] = found[trait] || has }
	note(numbered("record", r.Header.Type), true)
	if r.Header.Type == codec.TypeBlock { // its keys are not compressed
		lacks := func(state string) bool { return !bytes.Contains(r.Payload, []byte("new-members-"+state)) }
		note("all members in one block", !slices.ContainsFunc(members, lacks))
	}
	record := codec.NewStateRecord(r.Header.Type)
	if record == nil {
		return nil
	}
	if err := record.Decode(r.Payload); err != nil {
		return err
	}
	switch x := record.(type) {
	case *codec.Booking:
		note(numbered("booking", x.Op), true)
	case *codec.Sources:
		for _, entry := range x.Entries {
			note(numbered("source", entry.Kind), true)
			note("a worker's filter", x.Topic != 0 && entry.Kind == uint8(protocol.SourceWorkers))
		}
	case *codec.GroupRules:
		for _, rule := range x.Rules {
			note(numbered("rule", rule.Number), true)
		}
	case *codec.TimedResult:
		note("an origin", len(x.Origin) > 0)
	case *codec.Step:
		note(numbered("step", x.Op), true)
		note("output", len(x.Output) > 0)
		note("a late failure", x.Kind == uint8(protocol.StepRun) && x.FailedMs() != 0)
		note("a shared key", x.Child.Topic != 0 && x.Ms == codec.ChildSharesKey)
	case *codec.Change:
		for _, entry := range x.Entries {
			note(numbered("change", entry.Kind), true)
		}
	}
	return nil
}

// wantFormat16 checks the part of what WriteFormat16 has left that a description omits. It acks one job.
func wantFormat16(t *testing.T, c *client.Client, prefix string) {
	ctx, name := t.Context(), prefix+"limits"
	r, err := clienthook.Of(c).GroupRules(ctx, name)
	must(t, err)
	for _, want := range limits.Values() {
		if !slices.Contains(r.Values(), want) {
			t.Errorf("the group %s lacks the rule %+v", name, want)
		}
	}
	keys, err := c.Keys(ctx, name)
	if err != nil || len(keys) != 1 || keys[0].Limit.Budget != 500 || keys[0].Booked != 250 || keys[0].OwnRate ||
		keys[0].PauseLeft.Round(time.Hour) != 24*time.Hour {
		t.Errorf("the group %s has the keys %+v, %v", name, keys, err)
	}
	job := client.JobRef{Topic: name, UniqueKey: "key", Tag: "task"}
	if end, err := c.Wait(ctx, job); err != nil || string(end.Result) != "result" {
		t.Errorf("the job of %s has ended with %+v, %v", name, end, err)
	}

	wantSource(t, c, prefix+"declared", protocol.RuleWithFlag("max-per-key").Number, protocol.SourceWorkers)
	wantSource(t, c, prefix+"provisional", protocol.HoldRule.Number, protocol.SourceProvisional)

	name = prefix + "branches"
	var steps protocol.ListStepsAnswer
	request := protocol.ListStepsRequest{Group: name, Topic: name, Name: "charge", WithTries: true}
	err = clienthook.Of(c).Call(ctx, protocol.OpListSteps, nil, &request, &steps)
	if err != nil || len(steps.Tries) != 1 || steps.Tries[0].Failures != 1 || steps.Tries[0].RetryInMs == 0 {
		t.Errorf("the step of %s has the tries %+v, %v", name, steps.Tries, err)
	}
	wantOutput(t, c, prefix+"output")
}

func wantSource(t *testing.T, c *client.Client, group string, rule uint8, want protocol.Source) {
	if sources, err := plumbing.GroupSources(t.Context(), c, group); err != nil || sources[rule] != want {
		t.Errorf("rule %d of the group %s has the source %v, want %v: %v", rule, group, sources[rule], want, err)
	}
}

func wantOutput(t *testing.T, c *client.Client, name string) {
	w := writer{t, c}
	s := w.register(name)
	receipt := w.pop(s, name)
	var steps protocol.ListStepsAnswer
	w.call(protocol.OpListSteps, &protocol.ListStepsRequest{
		Group: name, Topic: name, Name: "greet", MaxValueBytes: 100, Receipt: receipt, WithTries: true,
	}, &steps)
	if len(steps.Outputs) != 1 || string(steps.Outputs[0].Data) != "hello" {
		t.Errorf("the step of %s has the output %+v", name, steps.Outputs)
	}
	w.ack(s, receipt)
}
