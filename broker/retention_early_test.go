package broker

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// These tests fill a disk of earlyDisk bytes. Its broker has the default retention.

const (
	earlyDisk = 24 * pressureSegment
	// A round is jobsPerRound jobs of earlyJobBytes, which fill about a fifth of a segment.
	earlyJobBytes, jobsPerRound = 10_000, 20
)

var earlyJob = pressureJob{body: earlyJobBytes}

// finishRound sends a round of jobs to the topic t and finishes them. It reports whether they were accepted.
func (p *pressureRig) finishRound(job pressureJob) bool {
	p.t.Helper()
	accepted := p.send("t", jobsPerRound, job)
	p.wantDrained("t")
	return accepted
}

// finishRounds calls finishRound until the log has grown by so many bytes, and wants no send to be refused.
func (p *pressureRig) finishRounds(bytes uint64, job pressureJob) {
	p.t.Helper()
	for end := p.e.Log().Appended() + bytes; p.e.Log().Appended() < end; {
		if !p.finishRound(job) {
			p.t.Fatalf("at position %d, with the log held by %q: %s", p.e.Log().Appended(), p.e.leader().Retention.Held(), p.refusalOfSend(p.c))
		}
	}
}

func (p *pressureRig) idleFor(seconds int) {
	for range seconds {
		p.tick()
	}
}

// fillByOthers lets another program take so much of the disk that sends lack some bytes.
func (p *pressureRig) fillByOthers(lackBytes int64) {
	p.t.Helper()
	others, err := p.disk.OpenFile(filepath.Join(p.o.Dir, "others"), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		p.t.Fatal(err)
	}
	defer others.Close()
	if err := others.Allocate(0, p.e.node.SpareBytes()+lackBytes); err != nil {
		p.t.Fatal(err)
	}
}

func TestFinishedJobsNeverFillTheDisk(t *testing.T) {
	t.Parallel()
	for name, job := range map[string]pressureJob{
		"messages": earlyJob, "with results": {body: earlyJobBytes, result: earlyJobBytes / 4},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := newPressureRig(t, earlyDisk, 0)
			if p.finishRounds(earlyDisk/2, job); p.removed() > 0 {
				t.Fatalf("%d segments were deleted from a disk that is half empty", p.removed())
			}
			p.finishRounds(earlyDisk, job)
			p.reopen()
			p.finishRounds(earlyDisk/2, job)
			if p.idleFor(20); p.e.Log().Stats().Segments < 2*earlyDisk/3/pressureSegment {
				t.Errorf("only %d segments are left", p.e.Log().Stats().Segments)
			}
		})
	}
}

func TestStatedRetentionKeepsFinishedJobsOnAFullDisk(t *testing.T) {
	t.Parallel()
	p := newPressureRig(t, earlyDisk, 0)
	p.stateRetention()
	for p.finishRound(earlyJob) {
	}
	if p.idleFor(20); p.removed() > 0 || !strings.Contains(p.refusalOfSend(p.c), "--retention-size") {
		t.Fatalf("%d segments were deleted, and the refusal is %q", p.removed(), p.refusalOfSend(p.c))
	}
	p.e.Adjust(Adjustable{Watermark: p.o.Watermark})
	p.wantSendsToResume()
}

func TestFinishedJobsAreDeletedEarlyOnlyIfThatLetsSendsGoOn(t *testing.T) {
	t.Parallel()
	const logBytes = 10 * pressureSegment
	for name, x := range map[string]struct {
		lackBytes int64
		helps     bool
	}{"a third of the log is missing": {logBytes / 3, true}, "twice the log is missing": {2 * logBytes, false}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := newPressureRig(t, 50*pressureSegment, 0)
			p.e.Adjust(Adjustable{Watermark: 50})
			p.finishRounds(logBytes, earlyJob)
			p.fillByOthers(x.lackBytes)
			p.idleFor(20)
			if accepted := p.send("t", 1, earlyJob); accepted != x.helps || (p.removed() > 0) != x.helps || p.removed() > 8 {
				t.Errorf("%d segments were deleted; a send is accepted: %t", p.removed(), accepted)
			}
		})
	}
}

func TestResultsAndDeadLetterCopiesOutlastFinishedJobs(t *testing.T) {
	t.Parallel()
	p := newPressureRig(t, earlyDisk, 0)
	sent := p.c.sendBodies("jobs", "done", "dead")
	session := p.c.register("g", "a").Session
	_, held := p.c.take(session, 2)
	p.c.finishWith(session, held[0], "the answer")
	p.c.change(session, protocol.ChangeEntry{Receipt: held[1], Ordinal: 1, Cause: protocol.CauseReject})
	p.e.leader().CopyDeadLetters()
	p.finishRounds(2*earlyDisk, earlyJob)
	if left := p.c.peekAll("jobs"); len(left) > 0 {
		t.Fatalf("the messages %q were not deleted", left)
	}
	var results []string
	for _, job := range sent {
		results = append(results, string(p.c.inspectJob(job.MessageID).Result))
	}
	if copies := p.left(protocol.DeadLetterPrefix + "g"); len(copies) != 1 || !slices.Contains(results, "the answer") {
		t.Errorf("the copies %q and the results %q are left", copies, results)
	}
}

// finishWithResults runs jobs of the topic jobs, each with a result of earlyJobBytes, until a send is refused or there
// are most of them. It returns their ids.
func (p *pressureRig) finishWithResults(most, bodyBytes int) (ids []codec.MessageID) {
	p.t.Helper()
	p.addTopic("jobs")
	for len(ids) < most {
		request, sent := protocol.SendRequest{Topic: "jobs", Queue: protocol.AnyQueue}, protocol.SendAnswer{}
		for range jobsPerRound {
			request.Messages = append(request.Messages, p.encode(pressureJob{body: bodyBytes, result: earlyJobBytes}))
		}
		if !p.accepts(protocol.OpSend, &request, &sent) {
			break
		}
		for _, x := range sent.Results {
			ids = append(ids, x.MessageID)
		}
		p.open["jobs"] += jobsPerRound
		p.wantDrained("jobs")
	}
	return ids
}

func (p *pressureRig) wantResults(ids []codec.MessageID) {
	p.t.Helper()
	missing := 0
	for _, id := range ids {
		var answer protocol.WaitAnswer
		a := p.c.call(protocol.OpWait, 0, &protocol.WaitRequest{MessageID: id, Topic: "jobs"})
		if a.Status != protocol.OK || answer.Decode(a.body) != nil || len(answer.Result) != earlyJobBytes {
			missing++
		}
	}
	if missing > 0 {
		p.t.Errorf("%d of %d results are missing", missing, len(ids))
	}
}

func TestResultsOutlastAnotherProgramThatFillsTheDisk(t *testing.T) {
	t.Parallel()
	p := newPressureRig(t, 50*pressureSegment, 0)
	p.e.Adjust(Adjustable{Watermark: 50})
	ids := p.finishWithResults(1000, earlyJobBytes/4)
	p.fillByOthers(5 * pressureSegment)
	if p.idleFor(20); p.send("t", 1, earlyJob) {
		t.Error("a send is accepted, so the disk was not full")
	}
	p.wantResults(ids)
}

func TestResultsThatFillTheDiskStayUntilTheirRuleIsLowered(t *testing.T) {
	t.Parallel()
	p := newPressureRig(t, earlyDisk, 0)
	const fillDiskTwice = 2 * earlyDisk / earlyJobBytes
	ids := p.finishWithResults(fillDiskTwice, earlyJobBytes)
	p.idleFor(10)
	if p.wantResults(ids); len(ids) >= fillDiskTwice || p.removed() == 0 {
		t.Fatalf("the disk took %d jobs, and %d segments were deleted", len(ids), p.removed())
	}
	for p.send("t", jobsPerRound, earlyJob) && p.send("jobs", jobsPerRound, pressureJob{result: earlyJobBytes}) {
		p.wantDrained("t")
		p.wantDrained("jobs")
	}
	p.idleFor(10)
	command := commandInRefusal.FindString(p.refusalOfSend(p.c))
	if all := p.e.AllGroups(); command != "leasemq group update jobs --keep-results 1s" || all.ResultsLog == 0 || all.ResultsGroup != "jobs" {
		t.Fatalf("the refusal is %q, and the metrics are %+v", p.refusalOfSend(p.c), all)
	}
	p.runCommand(command)
	p.wantSendsToResume()
	p.finishRounds(earlyDisk, earlyJob)
}

// The delayed jobs take over half of what a round of copying may take.
func TestAQuietTopicBesideJobsForTomorrowStopsNoSend(t *testing.T) {
	t.Parallel()
	p := newPressureRig(t, 50*pressureSegment, 0)
	p.c.createTopic("quiet", 1)
	p.c.createTopic("tomorrow", 1)
	const quietJobs = pressureSegment / 4 / earlyJobBytes
	p.send("quiet", quietJobs, earlyJob)
	for p.e.Log().Appended() < 22*pressureSegment {
		p.send("tomorrow", jobsPerRound, pressureJob{body: earlyJobBytes, delay: 24 * time.Hour})
	}
	p.finishRounds(50*pressureSegment, earlyJob)
	if left := len(p.left("quiet")); left != quietJobs || p.removed() < 22 {
		t.Errorf("%d of %d quiet jobs are left, and %d segments were deleted", left, quietJobs, p.removed())
	}
}

func TestEarlyDeletionWaitsForAConnectedStandby(t *testing.T) {
	t.Parallel()
	p := newPressureRig(t, earlyDisk, 0)
	standby := protocol.FollowLogRequest{Standby: 1, Last: mmaplog.FirstPosition, Stored: mmaplog.FirstPosition}
	report := func() {
		standby.Number++
		p.c.ok(protocol.OpFollowLog, 0, &standby, nil)
	}
	for p.finishRound(earlyJob) {
		report()
	}
	if p.idleFor(20); p.removed() > 0 || !strings.Contains(p.refusalOfSend(p.c), "a standby that is behind") {
		t.Fatalf("%d segments were deleted, and the refusal is %q", p.removed(), p.refusalOfSend(p.c))
	}
	for range 2 { // the second restart comes a minute after the standby's last request
		p.reopen()
		if p.idleFor(40); p.removed() > 0 {
			t.Fatalf("%d segments were deleted before the standby could connect again", p.removed())
		}
	}
	p.idleFor(20) // the standby is gone
	p.wantSendsToResume()
}

var commandInRefusal = regexp.MustCompile(`leasemq [^;]+ (--yes|--keep-results 1s)`)

// runCommand makes the requests of a command that a refusal names.
func (p *pressureRig) runCommand(command string) {
	p.t.Helper()
	switch words := strings.Fields(command); words[2] {
	case "purge":
		p.c.ok(protocol.OpPurgeTopic, 0, &protocol.NameRequest{Name: words[3]}, nil)
	case "update":
		p.c.ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: words[3], Rules: protocol.GroupRules{KeepResultsMs: 1000}}, nil)
	case "unsubscribe":
		for topic := range strings.SplitSeq(words[5], ",") {
			p.c.ok(protocol.OpSetFilter, 0, &protocol.SetFilterRequest{Group: words[3], Topic: topic, Tags: []string{codec.UnsubscribedTag}}, nil)
			p.c.reset(&protocol.ResetGroupRequest{Group: words[3], Topic: topic, To: protocol.ResetToLatest})
		}
	case "drop":
		for _, x := range p.c.dead(protocol.ListDeadRequest{Group: words[4], Topic: words[6]}) {
			ref := protocol.DeadRef{Queue: x.Queue, Offset: x.Offset, Token: x.Token}
			p.c.ok(protocol.OpDropDead, 0, &protocol.DeadRequest{Group: words[4], Topic: words[6], Entries: []protocol.DeadRef{ref}}, nil)
		}
	}
}

func TestCommandsInARefusalLetSendsInAgain(t *testing.T) {
	t.Parallel()
	withoutGroup := func(topics ...string) func(*pressureRig) bool {
		return func(p *pressureRig) bool {
			return !slices.ContainsFunc(topics, func(topic string) bool { return !p.send(topic, jobsPerRound/2, earlyJob) })
		}
	}
	failing := func(fatal bool) func(*pressureRig) bool {
		return func(p *pressureRig) bool {
			accepted := p.send("old", jobsPerRound, earlyJob)
			p.fatal = fatal
			p.failing = true
			p.workOneSecond("old")
			p.failing = false
			p.e.leader().CopyDeadLetters()
			return accepted
		}
	}
	const unsubscribe = "leasemq group unsubscribe old --topic old --yes"
	for name, x := range map[string]struct {
		fill     func(*pressureRig) bool // sends a round, beside a round of finished jobs
		commands []string
	}{
		"a topic":    {withoutGroup("a"), []string{"leasemq topic purge a --yes"}},
		"two topics": {withoutGroup("a", "b"), []string{"leasemq topic purge a --yes", "leasemq topic purge b --yes"}},
		"a group":    {withoutGroup("old"), []string{unsubscribe}},
		"both":       {withoutGroup("a", "old"), []string{unsubscribe, "leasemq topic purge a --yes"}},
		"retries":    {failing(false), []string{unsubscribe}},
		"dead jobs":  {failing(true), []string{"leasemq dlq drop --group old --topic old --everything --yes"}},
		"results": {func(p *pressureRig) bool {
			accepted := p.send("old", 8*jobsPerRound, pressureJob{body: 100, result: earlyJobBytes})
			p.wantDrained("old")
			return accepted
		}, []string{"leasemq group update old --keep-results 1s"}},
		"delayed messages": {func(p *pressureRig) bool {
			return p.send("a", jobsPerRound, pressureJob{body: earlyJobBytes, delay: 100 * time.Hour})
		}, []string{"leasemq topic purge a --yes"}},
	} {
		for _, restart := range []bool{true, false}[:testsize.Choose(1, 1, 2)] {
			t.Run(fmt.Sprintf("%s, restart=%t", name, restart), func(t *testing.T) {
				t.Parallel()
				p := newPressureRig(t, earlyDisk, 0)
				p.c.createTopic("a", 1)
				p.c.createTopic("b", 1)
				p.addTopic("old")
				p.addTopic("slow")
				hourly := protocol.GroupRules{BackOffMinMs: 3_600_000, BackOffMaxMs: 3_600_000}
				p.c.ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: "old", Rules: hourly}, nil)
				for accepted := true; accepted; accepted = p.send("t", 1, pressureJob{}) {
					for p.send("slow", 1, pressureJob{body: 100}) && x.fill(p) && p.finishRound(earlyJob) {
					}
					p.idleFor(10)
				}
				why := p.refusalOfSend(p.c)
				commands := commandInRefusal.FindAllString(why, -1)
				if slices.Sort(commands); !slices.Equal(commands, x.commands) {
					t.Fatalf("the refusal is %q", why)
				}
				for _, command := range commands {
					p.runCommand(command)
				}
				if restart {
					p.reopen()
				}
				p.e.node.Delays.EndForgotten()
				p.wantSendsToResume()
				p.finishRounds(earlyDisk/4, earlyJob)
				p.wantDrained("slow")
			})
		}
	}
}

func TestRefusalNamesTheSettingThatFreesDroppedJobsUnderAStatedRetention(t *testing.T) {
	t.Parallel()
	p := newPressureRig(t, earlyDisk/2, 0)
	p.stateRetention()
	for p.send("t", jobsPerRound, earlyJob) {
	}
	p.tick()
	why := p.refusalOfSend(p.c)
	if !strings.Contains(why, "unless --retention-size is set") || !strings.HasSuffix(why, "unsubscribe t --topic t --yes") {
		t.Fatalf("the refusal is %q", why)
	}
	p.runCommand(commandInRefusal.FindString(why))
	if p.e.leader().Kept() != nil {
		t.Error("the advice has outlived its command")
	}
	p.e.Adjust(Adjustable{Watermark: p.o.Watermark, Retention: Retention{Age: p.o.Retention.Age, Bytes: earlyDisk}})
	p.wantSendsToResume()
}
