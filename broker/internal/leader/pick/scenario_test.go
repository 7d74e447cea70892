package pick

import (
	"flag"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/keytable"
	"github.com/leasemq/leasemq/protocol"
)

// TestScenarios runs the scenarios in testdata. With -rewrite, it replaces their expected output, which you must then
// check against docs/reference/delivery.md.
//
// Each scenario has one group and one topic:
//
//	scenario [queues=N] [priorities]    N queues, per level if the topic has priorities
//
// Its lines are commands. The name of a job begins with its key, so a1 has the key a, and 1 has none.
//
//	rules [ordered] [hold-dead] [fair] [max-per-key=N] [max-key-rate=N] [max-in-flight=N]
//	key KEY [running=N] [rate=N]        gives a key its own limits
//	limits [unsettled=N] [per-queue=N] [blocked=N] [sortable=N] [runs=N] [skipped=N] [keys=N] [short-of-memory]
//	       [no-new-keys]
//	send [queue=N] [high|low] [size=BYTES] JOBS
//	backlog jobs=N [keys=N] QUEUES      sends jobs of 1 KiB to those queues in rotation, with N keys in each queue
//	age                                 other topics fill the log, so that no job is recent
//	move back|ahead queue=N every=N     moves records to the start of the log like delayed jobs, or to its end like copies
//	index ok|unloaded|lost|filtered|removed|removed-earlier JOBS
//	pop [max=N] [bytes=N] [empty-session]
//	work pops=N [handlers=N]            pops one job at a time, and acks them when each handler has popped
//	drain pops=N [max=N] [keep=QUEUE]   pops and acks, except in one queue; prints the jobs per queue, and the cursors' distance
//	ack|unseen|reject|retry JOBS        unseen releases a job unstarted, reject makes it dead, and retry revives it
//	fail [after=MS] JOBS
//	crash JOB                           loses the session of the pop that got the job
//	reset                               moves the cursors back to the beginning, and keeps dead jobs
//	wait ms=N
//
// A pop prints its jobs. Below them, it prints what else its records did, and the holds of each queue. A queue is
// "inactive" if no pop reads it until an event occurs. A pop without jobs also prints the limit that the broker reports.
func TestScenarios(t *testing.T) {
	var met Hold
	datadriven.Walk(t, "testdata", func(t *testing.T, path string) {
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			var header []string
			for _, arg := range d.CmdArgs {
				header = append(header, arg.String())
			}
			b := newTestBroker(t, d.Pos, parseCommand(t, d.Pos, append([]string{d.Cmd}, header...)))
			for line := range strings.Lines(d.Input) {
				if text, _, _ := strings.Cut(line, "#"); strings.TrimSpace(text) != "" {
					b.run(parseCommand(t, d.Pos, strings.Fields(text)))
				}
			}
			met |= b.met
			return b.output.String()
		})
	})
	if met != AllHolds && !strings.Contains(flag.Lookup("test.run").Value.String(), "/") {
		t.Errorf("no scenario shows the holds %s", AllHolds&^met)
	}
}

// command is one line of a scenario. Its methods consume the arguments, so that unknown ones can be reported.
type command struct {
	name    string
	words   []string
	numbers map[string]int
}

func parseCommand(t *testing.T, pos string, fields []string) *command {
	c := &command{name: fields[0], numbers: map[string]int{}}
	for _, field := range fields[1:] {
		name, text, isNumber := strings.Cut(field, "=")
		if !isNumber {
			c.words = append(c.words, field)
			continue
		}
		n, err := strconv.Atoi(text)
		if err != nil {
			t.Fatalf("%s: %v", pos, err)
		}
		c.numbers[name] = n
	}
	return c
}

func (c *command) number(name string, otherwise int) int {
	n, ok := c.numbers[name]
	if !ok {
		return otherwise
	}
	delete(c.numbers, name)
	return n
}

func (c *command) limit(name string) uint32 {
	if _, ok := c.numbers[name]; !ok {
		return keytable.NoLimit
	}
	return uint32(c.number(name, 0))
}

func (c *command) flag(name string) bool {
	had := len(c.words)
	c.words = slices.DeleteFunc(c.words, func(word string) bool { return word == name })
	return len(c.words) < had
}

func (c *command) rest() (words []string) {
	words, c.words = c.words, nil
	return words
}

func (b *testBroker) run(c *command) {
	switch c.name {
	case "rules":
		b.setRules(keytable.Rules{
			Ordered: c.flag("ordered"), HoldDead: c.flag("hold-dead"), Fair: c.flag("fair"),
			PerKey: keytable.Limit{Running: c.limit("max-per-key"), Rate: keytable.KeyRate(c.limit("max-key-rate"), 0)},
		}, c.number("max-in-flight", plenty))
	case "key":
		b.table.ApplyKeyLimit(&codec.KeyLimit{
			Op: codec.OpUpdate, Group: groupID, Key: []byte(c.rest()[0]), Running: c.limit("running"), PerSecond: c.limit("rate"),
		}, 0, 0)
	case "limits":
		b.limits = testLimits{
			unsettled: c.number("unsettled", plenty), blocked: c.number("blocked", plenty), sortable: c.number("sortable", plenty),
			record: RecordSize{c.number("runs", plenty), c.number("skipped", plenty), c.number("keys", plenty)},
		}
		b.limits.perQueue = c.number("per-queue", b.limits.unsettled)
		b.limits.shortOfMemory, b.limits.noNewKeys = c.flag("short-of-memory"), c.flag("no-new-keys")
		b.markAllActive()
	case "send":
		level := protocol.PriorityNormal
		if c.flag("high") {
			level = protocol.PriorityHigh
		} else if c.flag("low") {
			level = protocol.PriorityLow
		}
		b.send(uint16(level)*b.terms.LevelQueues+uint16(c.number("queue", 0)), c.number("size", 64), c.rest())
	case "backlog":
		var queues []uint16
		for _, word := range c.rest() {
			n, err := strconv.Atoi(word)
			if err != nil {
				b.fatalf("%v", err)
			}
			queues = append(queues, uint16(n))
		}
		b.sendBacklog(c.number("jobs", 0), c.number("keys", 0), queues...)
	case "age":
		b.age()
	case "move":
		position := b.terms.LogEnd
		if c.flag("back") {
			position = logStart
		} else if !c.flag("ahead") {
			b.fatalf("move needs a direction")
		}
		for jobs := range slices.Chunk(b.queues[c.number("queue", 0)], c.number("every", 1)) {
			jobs[0].entry.Position = position
		}
	case "drain":
		delivered := b.drain(c.number("pops", 1), c.number("max", 256), c.number("keep", -1))
		fmt.Fprintf(&b.output, "drain: %v, cursors %d KiB apart\n", delivered, b.cursorDistance()>>10)
	case "index":
		words := c.rest()
		b.setIndex(words[0], words[1:])
	case "pop":
		names, details := b.pop(c.number("max", 100), c.number("bytes", plenty), c.flag("empty-session"))
		fmt.Fprintf(&b.output, "pop: %s\n%s", orNothing(names), details)
	case "work":
		var all, leased []string
		handlers := c.number("handlers", 1)
		for i := range c.number("pops", 1) {
			names, _ := b.pop(1, plenty, false)
			all, leased = append(all, orNothing(names)), append(leased, names...)
			if (i+1)%handlers == 0 {
				b.endLeases("ack", leased, 0)
				leased = nil
			}
		}
		fmt.Fprintf(&b.output, "work: %s\n", strings.Join(all, " "))
	case "ack", "fail", "unseen", "reject", "crash":
		b.endLeases(c.name, c.rest(), int64(c.number("after", 0)))
	case "retry":
		b.retry(c.rest())
	case "reset":
		b.reset()
	case "wait":
		b.terms.NowMs += int64(c.number("ms", 0))
	default:
		b.fatalf("unknown command %q", c.name)
	}
	if len(c.words)+len(c.numbers) > 0 {
		b.fatalf("%s does not know the arguments %v %v", c.name, c.words, c.numbers)
	}
	b.table.Advance(b.terms.NowMs, plenty, nil)
}

func orNothing(names []string) string {
	if len(names) == 0 {
		return "nothing"
	}
	return strings.Join(names, " ")
}
