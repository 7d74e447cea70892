package steptable

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// TestScenarios runs the scenarios in testdata. With -rewrite, it replaces their expected output, which you must then
// check against docs/steps.md.
//
// A scenario begins with one leased job, named job, at 0 ms. Its children are named after their keys. These commands
// concern the steps of that job:
//
//	run|fail|note NAME                  saves a value, a final failure, or a failure that is not final
//	sleep NAME ms=N
//	wait NAME [signal=NAME] [ms=N] [keep=open]
//	gather NAME [ms=N] [start=MS] KEYS  sends the children that the step lacks, and awaits it
//	cut NAME KEY                        adds a child whose message a crash cuts off
//	uncaught NAME
//	signal NAME [KEY]
//	rewind NAME
//	wake
//	list [NAME]
//
// These concern any job:
//
//	suspend|ack|reject|retry|cancel JOBS
//	purge JOBS                          ends jobs without telling the table, so that only a sweep can notice
//	misroute                            lets only other groups read the children's topic
//	pass ms=N                           lets time pass, and sweeps
//	expire [bytes=N] [log=POSITION]     forgets finished jobs
//
// After each command, the entries that have changed are checked, and the work is printed and carried out. Each scenario
// also runs with a table that is loaded from a snapshot before every command, and must print the same.
func TestScenarios(t *testing.T) {
	datadriven.Walk(t, "testdata", func(t *testing.T, path string) {
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			output, reloaded := runScenario(t, d, false), runScenario(t, d, true)
			if output != reloaded {
				t.Errorf("%s: with snapshots, the output is\n%s", d.Pos, reloaded)
			}
			return output
		})
	})
}

func runScenario(t *testing.T, d *datadriven.TestData, reloads bool) string {
	b := &testBroker{t: t, names: []string{"job"}, looks: []lease.Look{{Progress: lease.Leased}}, log: []string{""}}
	b.newTable()
	for line := range strings.Lines(d.Input) {
		if reloads {
			b.reload()
		}
		b.line, _, _ = strings.Cut(strings.TrimSpace(line), " #")
		b.run(parseCommand(b.line))
		b.checkChanged()
		if err := b.table.Audit(); err != nil {
			t.Fatalf("%s: after %s: %v", d.Pos, b.line, err)
		}
	}
	return b.output.String()
}

type command struct {
	name    string
	words   []string
	options map[string]string
}

func parseCommand(line string) command {
	fields := strings.Fields(line)
	c := command{name: fields[0], options: map[string]string{}}
	for _, field := range fields[1:] {
		if name, value, ok := strings.Cut(field, "="); ok {
			c.options[name] = value
		} else {
			c.words = append(c.words, field)
		}
	}
	return c
}

func (c command) word(i int) string {
	if i < len(c.words) {
		return c.words[i]
	}
	return ""
}

func (c command) number(name string) int64 {
	n, _ := strconv.ParseInt(c.options[name], 10, 64) // 0 if it is absent
	return n
}

// testBroker stands in for the lease table, the log and the leader. All jobs are in one queue.
type testBroker struct {
	t         *testing.T
	table     *Table
	names     []string     // of the jobs, by offset
	looks     []lease.Look // by offset
	log       []string     // the names of steps, by position
	misrouted bool
	nowMs     int64
	changed   []Entry
	line      string
	output    strings.Builder
}

var root = jobAt(0)

func jobAt(offset uint64) codec.JobPlace     { return codec.JobPlace{Sub: 1, Offset: offset} }
func childAt(offset uint64) codec.ChildPlace { return codec.ChildPlace{Topic: 1, Offset: offset} }

func (b *testBroker) LookAtJob(p codec.JobPlace) lease.Look     { return b.looks[p.Offset] }
func (b *testBroker) LookAtChild(p codec.ChildPlace) lease.Look { return b.looks[p.Offset] }
func (b *testBroker) OnlyOtherGroupsRead(uint32) bool           { return b.misrouted }
func (b *testBroker) CanExpireSteps() bool                      { return true }

func (b *testBroker) print(format string, args ...any) {
	fmt.Fprintf(&b.output, "%s: %s\n", b.line, fmt.Sprintf(format, args...))
}

func (b *testBroker) newTable() {
	b.table = New(b, b.t.Fatalf)
	b.table.OnChange = func(e Entry) { b.changed = append(b.changed, e) }
	b.table.OnUnread = func(_ codec.MessageID, n int) { b.print("%d unread", n) }
}

func (b *testBroker) reload() {
	old := b.table
	b.newTable()
	l := b.table.Load()
	if err := cmp.Or(old.Freeze().Rows(l.Row), l.Finish()); err != nil || old.StateHash() != b.table.StateHash() {
		b.t.Fatalf("after %s, the snapshot does not give the same table: %v", b.line, err)
	}
}

func (b *testBroker) append(r codec.Step) {
	r.Job, r.AddedMs = root, b.nowMs
	b.log = append(b.log, strings.TrimSuffix(fmt.Sprintf("%s/%s", r.Name, r.Key), "/"))
	b.table.Step(&r, uint64(len(b.log)-1))
}

func (b *testBroker) newStep(op codec.StepOp, kind protocol.StepKind, name, key string, ms int64) codec.Step {
	r := codec.Step{Op: op, Kind: uint8(kind), Hash: Hash(kind, name, key), Name: []byte(name), Key: []byte(key), Ms: ms}
	if ms != 0 {
		r.DeadlineMs = b.nowMs + ms
	}
	if kind == protocol.StepChild {
		r.GatherHash, r.Child = NameHash(name), childAt(uint64(len(b.names)))
	} else if key != "" {
		r.GatherHash = NameHash(key)
	}
	return r
}

func (b *testBroker) run(c command) {
	switch name, ms := c.word(0), c.number("ms"); c.name {
	case "run", "fail", "note":
		ops := map[string]codec.StepOp{"run": codec.StepAdd, "fail": codec.StepFail, "note": codec.StepNote}
		b.append(b.newStep(ops[c.name], protocol.StepRun, name, "", 0))
	case "sleep":
		b.append(b.newStep(codec.StepAdd, protocol.StepSleep, name, "", ms))
	case "wait":
		ops := map[string]codec.StepOp{"": codec.StepAdd, "open": codec.StepKeepOpen}
		b.append(b.newStep(ops[c.options["keep"]], protocol.StepWait, name, c.options["signal"], ms))
	case "gather":
		b.gather(name, c.words[1:], ms, c.number("start"))
	case "cut":
		b.append(b.newStep(codec.StepAdd, protocol.StepChild, name, c.word(1), 0))
		b.table.RemoveUnsent()
	case "uncaught":
		if b.table.CanBeUncaught(root, NameHash(name)) {
			b.append(codec.Step{Op: codec.StepUncaught, Hash: NameHash(name)})
		} else {
			b.print("ignored")
		}
	case "signal":
		b.signal(name, c.word(1))
	case "rewind":
		b.list(Query{Name: name, Forgotten: true})
		b.append(*b.table.RewindTo(root, name, b.nowMs))
	case "wake":
		for _, r := range b.table.Wakes(root, b.nowMs) {
			b.append(r)
		}
	case "list":
		b.list(Query{Name: name})
	case "misroute":
		b.misrouted = true
	case "pass":
		var w Work
		b.nowMs += ms
		b.table.Sweep(Entry{}, math.MaxInt, b.nowMs, &w)
		b.carryOut(&w)
	case "expire":
		if r := b.table.Expired(b.nowMs, uint64(c.number("log")), cmp.Or(c.number("bytes"), math.MaxInt64)); r != nil {
			b.table.Expire(r)
		}
		b.print("%d steps remain", b.table.NumFinishedSteps())
	default:
		for _, job := range c.words {
			b.changeJob(c.name, uint64(slices.Index(b.names, job)))
		}
	}
}

func (b *testBroker) gather(name string, keys []string, ms, startMs int64) {
	if s, exists := b.table.Find(root, NameHash(name), b.nowMs); !exists || s.Reopened && ms != 0 {
		b.append(b.newStep(codec.StepAdd, protocol.StepGather, name, "", ms))
	}
	for _, key := range keys {
		r := b.newStep(codec.StepAdd, protocol.StepChild, name, key, startMs)
		if b.table.findStep(root, r.Hash) != 0 {
			continue
		}
		if i := slices.Index(b.names, key); i >= 0 {
			b.names[i] = "former " + key
			b.print("send %s again", key)
		}
		b.names, b.looks = append(b.names, key), append(b.looks, lease.Look{Progress: lease.NotReached})
		b.append(r)
		b.table.Sent(&codec.MessagePlace{Topic: 1, Offset: r.Child.Offset, ID: codec.NewMessageID(1, r.Child.Offset)})
	}
	b.append(codec.Step{Op: codec.StepAwait, Hash: NameHash(name)})
}

func (b *testBroker) signal(name, key string) {
	b.timeOut()
	switch d := b.table.DecideSignal(root, name, key, b.nowMs); d.Outcome {
	case protocol.SignalDuplicate:
		b.print("duplicate")
	case protocol.SignalTooLate:
		b.print("too late")
	default:
		b.append(d.Record)
	}
}

func (b *testBroker) changeJob(action string, offset uint64) {
	switch l := &b.looks[offset]; action {
	case "suspend":
		*l = lease.Look{Progress: lease.Waiting, Suspended: true}
	case "resume":
		*l = lease.Look{Progress: lease.Leased}
	case "ack":
		b.table.ChildAcked(childAt(offset), Result{AckedMs: b.nowMs})
		b.table.Finished(jobAt(offset), b.nowMs)
		*l = lease.Look{Progress: lease.Settled, Ending: protocol.EndingDone}
	case "reject":
		*l = lease.Look{Progress: lease.Dead, Ending: protocol.EndingDead}
	case "retry":
		*l = lease.Look{Progress: lease.Waiting, Retried: true}
		b.table.ChildRetried(childAt(offset))
		b.table.Retried(jobAt(offset), b.nowMs)
		return
	case "cancel":
		*l = lease.Look{Progress: lease.Passed, Ending: protocol.EndingCancelled}
	case "purge":
		*l = lease.Look{Progress: lease.Passed, Ending: protocol.EndingDropped}
		return
	default:
		b.t.Fatalf("unknown command %s", b.line)
	}
	b.table.NoteEnded(jobAt(offset), 1)
}

func (b *testBroker) checkChanged() {
	for ; len(b.changed) > 0; b.changed = b.changed[1:] {
		var w Work
		b.table.Check(b.changed[0], b.nowMs, &w)
		b.carryOut(&w)
	}
}

func (b *testBroker) carryOut(w *Work) {
	if len(w.Overdue) > 0 {
		b.timeOut()
	}
	if len(w.Resume) > 0 {
		b.order("resume", childAt(root.Offset))
	}
	b.order("retry", w.Retry...)
	b.order("cancel", w.Cancel...)
	b.order("reject", w.Late...)
	b.table.End(&w.End, b.nowMs)
}

func (b *testBroker) order(action string, jobs ...codec.ChildPlace) {
	for _, p := range jobs {
		b.print("%s %s", action, b.names[p.Offset])
		b.changeJob(action, p.Offset)
	}
}

func (b *testBroker) timeOut() {
	for _, r := range b.table.TimeOuts(root, b.nowMs) {
		if at, _ := b.table.RecordsOf(root, r.Hash); r.Op == codec.StepClose {
			b.order("cancel", r.Child)
		} else {
			b.print("time out %s", b.log[at.Position])
		}
		b.append(r)
	}
}

func (b *testBroker) list(q Query) {
	fmt.Fprintf(&b.output, "%s:\n", b.line)
	visit := func(s *Step) bool {
		fmt.Fprintf(&b.output, "  %s %s %s", s.Kind, b.log[s.Position], s.State)
		for _, x := range []struct {
			applies bool
			text    string
		}{
			{s.EndedMs != 0, fmt.Sprint(" at ", s.EndedMs)}, {s.Signal.Position != 0, " with " + b.log[s.Signal.Position]},
			{s.Uncaught, ", uncaught"}, {s.Unread, ", unread"},
		} {
			if x.applies {
				b.output.WriteString(x.text)
			}
		}
		b.output.WriteString("\n")
		return true
	}
	if b.table.HasFinished(root) {
		b.table.ListFinished(root, q, visit)
	} else {
		b.table.List(root, q, b.nowMs, visit)
	}
}
