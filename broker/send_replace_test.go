package broker

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/admin/inspect"
	"github.com/leasemq/leasemq/internal/storage/scheduler"
	"github.com/leasemq/leasemq/protocol"
)

// wantJobs lets two hours pass, and checks which jobs a topic then has, and that the log is consistent.
func (r *rig) wantJobs(topic string, want ...string) {
	r.t.Helper()
	r.clock.add(2 * time.Hour)
	r.advance(time.Second)
	r.want(r.dial().bodies(topic), want...)
	r.commit()
	r.e.Abort()
	r.e = nil
	if report, err := inspect.Verify(r.t.Context(), r.o.Dir); err != nil || !report.Good {
		r.t.Errorf("the verification gives %+v, %v", report, err)
	}
}

func TestReplaceEndsOnlyADelayedJob(t *testing.T) {
	plain := replacing("k", time.Hour, "plain")
	plain.Replace = false
	for name, x := range map[string]struct {
		batch []codec.Message
		want  []string
	}{
		"delayed":          {[]codec.Message{replacing("k", time.Minute, "a long first body"), replacing("k", time.Hour, "b")}, []string{"b"}},
		"sent plainly":     {[]codec.Message{plain, replacing("k", time.Hour, "b")}, []string{"b"}},
		"by a ready job":   {[]codec.Message{plain, replacing("k", 0, "b")}, []string{"b"}},
		"ready":            {[]codec.Message{keyed("k", "a"), replacing("k", 0, "b"), replacing("k", time.Hour, "c")}, []string{"a", "b", "c"}},
		"another key":      {[]codec.Message{replacing("j", time.Minute, "a"), replacing("k", time.Hour, "b")}, []string{"a", "b"}},
		"then a duplicate": {[]codec.Message{replacing("k", time.Hour, "a"), plain}, []string{"a"}},
	} {
		for _, until := range []protocol.UniqueUntil{protocol.UniqueUntilWindow, protocol.UniqueUntilStarted, protocol.UniqueUntilEnded} {
			t.Run(fmt.Sprint(name, ", until ", until), func(t *testing.T) {
				r := newRig(t, nil)
				c := r.dialWithFeatures()
				c.createTopic("t", 1)
				c.ok(protocol.OpPutTopic, 0, putUniqueUntil("t", until), nil)
				c.send("t", x.batch...)
				r.restart()
				r.wantJobs("t", x.want...)
			})
		}
	}
}

func TestReplaceLeavesAJobThatHasBecomeReady(t *testing.T) {
	r := newRig(t, nil)
	c := r.dialWithFeatures()
	c.createTopic("t", 1)
	c.send("t", replacing("k", time.Second, "a"))
	r.advance(2 * time.Second)
	c.send("t", replacing("k", time.Second, "b"))
	r.wantJobs("t", "a", "b")
}

func TestRepeatedRequestReplacesNothing(t *testing.T) {
	r := newRig(t, nil)
	m := replacing("k", time.Hour, "first")
	m.ProducerID, m.Sequence = 7, 1
	first := r.dialWithFeatures().send("t", m, replacing("k", time.Hour, "last"))[0]
	r.again(func(when string) {
		if got := r.dialWithFeatures().send("t", m)[0]; got != first {
			t.Errorf("%s, the repetition gets %+v, want %+v", when, got, first)
		}
	})
	r.wantJobs("t", "last")
}

func TestCrashLeavesTheOldJobOrTheNewOne(t *testing.T) {
	for _, lostBytes := range []uint64{0, 8, codec.HeaderBytes + codec.DelayedAssignedBytes} {
		r := newRig(t, nil)
		c := r.dialWithFeatures()
		c.send("t", replacing("k", time.Hour, "old"))
		c.send("t", replacing("k", time.Hour, "new"))
		end, want := r.e.Log().Appended(), "old"
		r.e.Abort()
		r.cut(end - lostBytes)
		r.open()
		if lostBytes == 0 {
			want = "new"
		}
		r.wantJobs("t", want)
	}
}

func TestReplaceFindsAJobThatHasMovedAndOutlivedItsKey(t *testing.T) {
	const month = 30 * 24 * time.Hour // fillAndRetire lets days pass
	r := newRig(t, shortLog)
	r.dial().ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "t", Queues: 1, UniqueKeyMs: 1}, nil)
	r.again(func(when string) {
		c := r.dialWithFeatures()
		sent := c.send("t", replacing("k", time.Hour, when))[0]
		if res := c.reschedule("t", refOf(sent), month); res.Status != protocol.OK {
			t.Fatalf("%s: %+v", when, res)
		}
		r.advance(3 * time.Second)
	})
	position := r.e.Log().Appended()
	r.fillAndRetire(12)
	if r.e.Log().First() < position {
		t.Fatal("retention has not copied the job")
	}
	r.dialWithFeatures().wantStored("after the copy", "t", replacing("k", time.Minute, "last"))
	r.clock.add(month)
	r.wantJobs("t", "last")
}

func TestReplacedJobIsCancelledAndItsKeyNamesTheNewOne(t *testing.T) {
	r := newRig(t, nil)
	c := r.dialWithFeatures()
	old := c.send("t", replacing("k", time.Hour, "old"))[0]
	wait := c.parkWaits(old.MessageID, 1, r.dial())[0]
	next := c.send("t", replacing("k", time.Hour, "new"))[0]
	var ended protocol.WaitAnswer
	if err := ended.Decode(c.wait(wait).body); err != nil || ended.Ending != protocol.EndingCancelled || !strings.Contains(ended.Error, "replaced") {
		t.Errorf("the wait for the old job gives %+v, %v", ended, err)
	}
	if got := c.recall("t", refOf(old))[0]; got.Status != protocol.NotPending {
		t.Errorf("the recall of the old job gives %+v", got)
	}
	if got := c.find(&protocol.FindMessageRequest{Topic: "t", UniqueKey: []byte("k")}); got.MessageID != next.MessageID {
		t.Errorf("the key finds %+v", got)
	}
	c.recall("t", refOf(next))
	c.send("t", keyed("k", "the key is free"))
	r.wantJobs("t", "the key is free")
}

func TestReplaceAfterAPurgeStoresTheJob(t *testing.T) {
	r := newRig(t, nil)
	c := r.dialWithFeatures()
	c.send("t", replacing("k", time.Hour, "purged"))
	c.ok(protocol.OpPurgeTopic, 0, &protocol.NameRequest{Name: "t"}, nil)
	r.again(func(string) { r.dialWithFeatures().send("t", replacing("k", time.Hour, "new")) })
	r.wantJobs("t", "new")
}

func TestReplaceNeedsNoRoomUnderLimits(t *testing.T) {
	for name, limits := range map[string]Limits{"delayed": {Delayed: 2}, "unique-keys": {UniqueKeys: 2}} {
		r, _ := limitedRig(t, limits)
		a := r.dial().refusedSend("t", replacing("k", time.Hour, "a"), replacing("j", time.Hour, "b"), replacing("k", time.Hour, "c"))
		if a.Results[1].Status != protocol.LimitExceeded || !strings.Contains(a.Refusal, name) {
			t.Errorf("at the limit %s, the answer is %+v", name, a)
		}
		r.wantJobs("t", "c")
	}
}

func TestRefusedReplacementKeepsTheOldJob(t *testing.T) {
	r := newRig(t, nil)
	c := r.dialWithFeatures()
	c.send("t", replacing("k", time.Hour, "old"))
	for what, results := range map[string][]protocol.SendResult{
		"without the feature": r.dial().send("t", replacing("k", time.Hour, "x")),
		"without a key":       c.send("t", replacing("", 0, "x")),
		"too late":            c.send("t", replacing("k", 400*24*time.Hour, "x")),
	} {
		if results[0].Status != protocol.Invalid {
			t.Errorf("%s: %+v", what, results)
		}
	}
	r.wantJobs("t", "old")
}

func TestReplaceFindsTheJobsOfFormat12(t *testing.T) {
	r := newRig(t, func(o *Options) { mixedOptions(o); unpack(t, "version12.tar.gz", o.Dir) })
	for _, topic := range []string{"old-holders", "new-holders"} {
		r.as("root").wantToReplace(topic, "delayed")
	}
}

func TestReplacementWithoutADelayIsReadyWhenItsSendIsDecided(t *testing.T) {
	save := replacing("k", 0, "save")
	for name, next := range map[string]codec.Message{
		"before another message": {Body: []byte("next")},
		"before a replacement":   replacing("k", time.Minute, "next"),
	} {
		for _, batches := range [][][]codec.Message{{{save, next}}, {{save}, {next}}} {
			t.Run(fmt.Sprint(name, ", in ", len(batches), " sends"), func(t *testing.T) {
				r := newRig(t, nil)
				c := r.dialWithFeatures()
				c.createTopic("t", 1)
				c.send("t", replacing("k", time.Hour, "draft"))
				for _, batch := range batches {
					c.send("t", batch...)
				}
				r.again(func(when string) {
					if _, ready := r.offsets("t"); ready == 0 {
						t.Errorf("%s, nothing is ready", when)
					}
				})
				r.wantJobs("t", "save", "next")
			})
		}
	}
}

func TestWaitForAWithdrawnJobEndsHoweverManyJobsFellDueSince(t *testing.T) {
	r := newRig(t, nil)
	c := r.dialWithFeatures()
	sent := c.send("t", replacing("a", time.Hour, "x"), replacing("b", time.Hour, "x"), after(time.Hour, "x"))
	replaced, movedAndReplaced, recalled := sent[0], sent[1], sent[2]
	c.reschedule("t", refOf(movedAndReplaced), 2*time.Hour)
	c.send("t", replacing("a", time.Hour, "y"), replacing("b", time.Hour, "y"))
	c.recall("t", refOf(recalled))
	for range 3 {
		c.send("other", after(time.Second, "z"))
		r.advance(2 * time.Second)
	}
	r.again(func(when string) {
		r.e.node.Delays.MostFires = 2
		for _, job := range []protocol.SendResult{replaced, movedAndReplaced, recalled} {
			var end protocol.WaitAnswer
			r.dialWithFeatures().ok(protocol.OpWait, 0, &protocol.WaitRequest{MessageID: job.MessageID}, &end)
			if end.Ending != protocol.EndingCancelled || strings.Contains(end.Error, "replaced") != (job != recalled) {
				t.Errorf("%s, the wait gives %+v", when, end)
			}
		}
	})
}

// A search that scans a damaged index fails, because it cannot rule out that the job was rescheduled.
func TestReplacedJobIsFoundWithoutTheIndexAfterARestart(t *testing.T) {
	r := newRig(t, nil)
	c := r.dialWithFeatures()
	sent := c.send("t", replacing("a", time.Hour, "x"), replacing("b", time.Hour, "x"))
	c.reschedule("t", refOf(sent[1]), 2*time.Hour)
	c.send("t", replacing("a", time.Hour, "y"), replacing("b", time.Hour, "y"))
	r.commit()
	r.again(func(when string) {
		for _, job := range sent {
			r.e.node.Delays.Index.Miss(errors.New("a block is damaged"))
			found, err := r.e.node.Delays.Search(t.Context(), job.MessageID, 0)
			if err != nil || found.Status != protocol.NotPending || !found.Replaced {
				t.Errorf("%s, the search gives %+v, %v", when, found, err)
			}
		}
	})
}

func TestReplacedJobIsFoundWithoutAScan(t *testing.T) {
	r := newRig(t, nil)
	old := r.dialWithFeatures().send("t", replacing("k", time.Hour, "old"), replacing("k", time.Hour, "new"))[0]
	r.commit()
	if q := (scheduler.Query{ID: old.MessageID}); !r.e.node.Delays.SearchBriefly(t.Context(), &q) || q.Found.Status != protocol.NotPending {
		t.Errorf("the brief search gives %+v", q.Found)
	}
}

func TestAdmittedBatchHasRoomForAllReplacementsWithoutADelay(t *testing.T) {
	for name, x := range map[string]struct {
		segmentBytes int64
		ringBytes    int
		keys         int
	}{
		"the batch fills the buffer": {4 << 20, 1 << 20, 2040},
		"the batch fills a segment":  {64 << 10, 1 << 20, 300},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, func(o *Options) { o.SegmentBytes, o.RingBytes = x.segmentBytes, x.ringBytes })
			c := r.dialWithFeatures()
			c.createTopic("t", 1)
			for _, delay := range []time.Duration{time.Hour, 0} {
				var batch []codec.Message
				for key := range x.keys {
					batch = append(batch, replacing(fmt.Sprint(key), delay, "edit"))
				}
				for i, res := range c.send("t", batch...) {
					if res.Status != protocol.OK {
						t.Fatalf("message %d with the delay %v gets %v", i, delay, res.Status)
					}
				}
				r.commit()
			}
		})
	}
}
