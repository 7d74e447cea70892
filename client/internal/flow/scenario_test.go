package flow

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"
)

// TestScenarios runs the scenarios in testdata. With -rewrite, it replaces their expected output, which you must then
// check against the section on prefetching in docs/reference/delivery.md.
//
// A scenario begins with "consumer [workers=2] [batch=1] [prefetch=0] [batch-wait]". These commands are events:
//
//	group [max-in-flight=10000] [max-losses=5] [keys] [rates]   sets the rules of the group
//	history [call=D] [size=1] [ack=D]   so many calls and acks take those times that the averages settle
//	sleep for=D
//	start [calls=N]                     free workers take batches from the buffer
//	finish [calls=N]                    the oldest running calls return
//	answer [messages=N] [took=D] [commit=D] [bytes=N] [key=K] [losses=N]   answers the oldest pop, by default in full
//	fail                                the oldest pop fails
//	acked took=D [refused]              a request of acks is answered
//	revoke [prefetched]                 the broker releases the newest running call, or a prefetched message
//	abandon                             a shutdown abandons the oldest running call
//	expire message=I                    that buffered message has waited for half of its lease time
//	decline                             the first buffered message is still running
//	confirm                             the broker confirms all releases
//	held jobs=N                         that many finished jobs wait for their acks
//	save, pause, session
//
// These commands print decisions, and carry them out:
//
//	pop                                 the next pop
//	pops                                as many pops as may be under way
//	limit                               how many messages may wait for a worker
//	acks queued=N [unanswered=N]        when those acks leave
//	failures queued=N                   the same for failed attempts
//	stale                               the messages to release, and when to look again
func TestScenarios(t *testing.T) {
	datadriven.Walk(t, "testdata", func(t *testing.T, path string) {
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			s := &scenario{t: t, now: time.Unix(0, 0), args: map[string]string{}}
			for _, arg := range d.CmdArgs {
				s.args[arg.Key] = strings.Join(arg.Vals, "")
			}
			s.c = New(Config{
				Workers: s.number("workers", 2), Batch: s.number("batch", 1), Prefetch: s.number("prefetch", 0),
				WaitsForBatch: s.has("batch-wait"),
			})
			s.args = nil
			s.run("group")
			for line := range strings.Lines(d.Input) {
				words := strings.Fields(line)
				s.args = parseArgs(words[1:])
				s.run(words[0])
			}
			return s.output.String()
		})
	})
}

func parseArgs(words []string) map[string]string {
	args := map[string]string{}
	for _, word := range words {
		name, value, _ := strings.Cut(word, "=")
		args[name] = value
	}
	return args
}

type message struct {
	arrivedAt time.Time
	losses    int
}

type messages []message

func (b messages) Len() int                  { return len(b) }
func (b messages) ArrivedAt(i int) time.Time { return b[i].arrivedAt }

type runningCall struct {
	Call
	messages int
}

// scenario plays the client's part.
type scenario struct {
	t      *testing.T
	args   map[string]string // of the current command
	output strings.Builder

	c           *Controller
	now         time.Time
	group       Group
	isPaused    bool
	buffer      messages
	calls       []*runningCall
	pops        []Pop
	numFinished int
	numReleased int
}

func (s *scenario) has(name string) bool {
	_, ok := s.args[name]
	return ok
}

func (s *scenario) number(name string, otherwise int) int {
	n, err := strconv.Atoi(cmp.Or(s.args[name], strconv.Itoa(otherwise)))
	if err != nil {
		s.t.Fatal(err)
	}
	return n
}

func (s *scenario) duration(name string) time.Duration {
	d, err := time.ParseDuration(cmp.Or(s.args[name], "0"))
	if err != nil {
		s.t.Fatal(err)
	}
	return d
}

func (s *scenario) print(format string, args ...any) { fmt.Fprintf(&s.output, format+"\n", args...) }

func (s *scenario) facts() Facts {
	held := len(s.buffer) + s.numFinished + s.numReleased
	for _, call := range s.calls {
		held += call.messages
	}
	return Facts{Group: s.group, Buffered: len(s.buffer), Held: held, IsPaused: s.isPaused}
}

func (s *scenario) run(command string) {
	c := s.c
	switch command {
	case "group":
		s.group = Group{
			MaxInFlight: s.number("max-in-flight", 10_000), MaxSessionLosses: s.number("max-losses", 5),
			HasKeyRules: s.has("keys") || s.has("rates"), MayHaveRates: s.has("rates"),
		}
	case "history":
		s.playHistory()
	case "sleep":
		s.now = s.now.Add(s.duration("for"))
	case "start":
		s.start(s.number("calls", c.numFreeWorkers()))
	case "finish":
		n := s.number("calls", len(s.calls))
		for _, call := range s.calls[:n] {
			c.CallEnded(&call.Call, call.messages, s.now.Sub(call.began))
		}
		s.calls = s.calls[n:]
	case "answer":
		s.answer()
	case "fail":
		c.PopFailed(s.pops[0], s.group)
		s.pops = s.pops[1:]
	case "acked":
		c.AcksAnswered(s.duration("took"), !s.has("refused"))
	case "revoke":
		if s.has("prefetched") {
			s.buffer = s.buffer[1:]
			c.PrefetchRevoked()
		} else {
			c.CallRevoked(&s.calls[len(s.calls)-1].Call)
		}
	case "abandon":
		c.CallAbandoned(&s.calls[0].Call)
		s.print("%d workers are busy", c.NumBusyWorkers())
	case "expire":
		from := s.number("message", 0)
		to := c.ReleaseEnd(from, s.buffer)
		s.release(from, to)
		c.LeasesRanShort(to - from)
	case "decline":
		s.buffer = s.buffer[1:]
		s.numReleased++
		c.Declined()
	case "confirm":
		for ; s.numReleased > 0; s.numReleased-- {
			c.ReleaseEnded()
		}
	case "held":
		s.numFinished = s.number("jobs", 0)
	case "save":
		c.Saved()
	case "pause":
		s.isPaused = true
	case "session":
		c.SessionBegan()
	default:
		s.decide(command)
	}
}

func (s *scenario) decide(command string) {
	c := s.c
	switch command {
	case "pop":
		s.print("%s", s.describe(s.pop()))
	case "pops":
		for s.pop().Max > 0 && len(s.pops) < s.pops[0].MaxUnanswered {
		}
		s.print("%d pops are under way", len(s.pops))
	case "limit":
		s.print("%d may wait", s.group.prefetchLimit(c.wantedPrefetch(s.now, s.group)))
	case "acks":
		switch queued, unanswered := s.number("queued", 0), s.number("unanswered", 0); {
		case unanswered > 0 && !c.AcksOverlap(queued, unanswered):
			s.print("acks wait for an answer")
		case unanswered > 0 || !c.AcksWait(s.now, s.facts(), queued):
			s.print("acks leave")
		case c.SavesCarryAcks():
			s.print("acks wait for more, or for a save")
		default:
			s.print("acks wait for more")
		}
	case "failures":
		s.print("failures wait: %t", c.FailuresWait(s.facts(), s.number("queued", 0)))
	case "stale":
		s.release(c.Stale(s.now, s.buffer))
		if at, ok := c.NextStale(s.now, s.group, s.buffer); ok {
			s.print("look again in %v", at.Sub(s.now))
		} else {
			s.print("nothing can become stale")
		}
	default:
		s.t.Fatalf("unknown command %q", command)
	}
}

func (s *scenario) playHistory() {
	for range 30 * averageShare {
		if s.has("call") {
			var call Call
			s.c.CallBegan(&call, s.now.Add(-time.Hour))
			s.c.CallEnded(&call, s.number("size", 1), s.duration("call"))
		}
		if s.has("ack") {
			s.c.AcksAnswered(s.duration("ack"), true)
		}
	}
}

// leaseTime is how long each lease of a scenario can last.
const leaseTime = time.Minute

func (s *scenario) start(calls int) {
	for ; calls > 0 && len(s.buffer) > 0; calls-- {
		call := &runningCall{messages: min(len(s.buffer), s.c.config.Batch)}
		s.c.CallBegan(&call.Call, s.now)
		for _, m := range s.buffer[:call.messages] {
			s.c.MessageStarted(s.now.Sub(m.arrivedAt), leaseTime)
		}
		s.calls, s.buffer = append(s.calls, call), s.buffer[call.messages:]
	}
}

func (s *scenario) pop() Pop {
	p := s.c.NextPop(s.now, s.facts(), len(s.pops))
	if p.Max > 0 {
		s.pops = append(s.pops, p)
	}
	return p
}

func (s *scenario) describe(p Pop) string {
	text := "no pop"
	if p.Max > 0 {
		text = fmt.Sprint("pop ", p.Max)
	}
	add := func(applies bool, format string, args ...any) {
		if applies {
			text += ", " + fmt.Sprintf(format, args...)
		}
	}
	add(p.Prefetch > 0, "%d marked as prefetched", p.Prefetch)
	add(p.Waits, "may wait")
	add(p.MaxUnanswered > 0, "up to %d at once", p.MaxUnanswered)
	add(p.CarriesAcks, "with the acks")
	add(!p.GatherUntil.IsZero(), "within %v", p.GatherUntil.Sub(s.now).Round(time.Microsecond))
	add(p.NeedsLossLimit && s.group.MaxSessionLosses == 0, "ask for the limit on losses")
	return text
}

func (s *scenario) answer() {
	p := s.pops[0]
	s.pops = s.pops[1:]
	a := Answer{
		Messages: s.number("messages", p.Max), LoneKey: s.args["key"], CommitWait: s.duration("commit"),
		Took: cmp.Or(s.duration("took"), time.Second), // which changes no quickest round trip of a scenario
	}
	a.Bytes = a.Messages * s.number("bytes", 100)
	if s.c.PopAnswered(p, a, s.group) {
		s.print("messages become stale sooner")
	}
	s.buffer = append(s.buffer, slices.Repeat(messages{{s.now, s.number("losses", 0)}}, a.Messages)...)
	if len(s.buffer) > 0 && s.c.Buffered(p, s.facts(), s.buffer[0].losses) {
		s.release(0, len(s.buffer))
	}
}

func (s *scenario) release(from, to int) {
	if from < to {
		s.print("release %d of %d, from message %d", to-from, len(s.buffer), from)
		s.buffer = slices.Delete(s.buffer, from, to)
		s.numReleased += to - from
		s.c.Released(to - from)
	}
}
