package attempt_test

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/admin/backup"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/internal/work/attempt"
	"github.com/leasemq/leasemq/protocol"
)

func TestSavedStepsDoNotRunAgainAfterSleepsAndRestarts(t *testing.T) {
	simulate(t, func(r *rig) {
		r.task("job", func(j *job) error {
			first, err := j.run("first", fmt.Sprint(time.Now().Unix()))
			if err = cmp.Or(err, j.Sleep("nap", time.Minute)); err != nil {
				return err
			}
			if j.d.Attempt != 1 {
				r.Errorf("a resumption is attempt %d", j.d.Attempt)
			}
			return j.answer(first, j.Sleep("no time", 0))
		})
		r.work("tasks")
		began, ref := time.Now(), r.send(message("job", ""))
		if view := r.wantState(ref, "suspended"); view.Progress != "nap" {
			r.Errorf("the job waits for %q", view.Progress)
		}
		if waiting := r.stat("messages_unsettled"); waiting != 0 {
			r.Errorf("%d jobs count as unsettled", waiting)
		}
		r.close()
		time.Sleep(50 * time.Second) // the lease clock stands still meanwhile, but the sleep goes on
		r.open()
		r.wantEnd(ref, client.EndingDone, fmt.Sprint(began.Unix()))
		if took := time.Since(began); took < time.Minute || took > 63*time.Second {
			r.Errorf("a sleep of a minute took %v", took)
		}
		r.wantCount("first", 1)
		r.wantCount("job", 2)
		r.wantNoSteps()
	})
}

func TestANewStepResetsTheFailures(t *testing.T) {
	simulate(t, func(r *rig) {
		r.task("job", func(j *job) error {
			j.d.LimitRetries(1)
			for _, name := range []string{"a", "b", "c"} {
				if _, saved, _ := j.BeginRun(name); saved {
					continue
				}
				if r.count(name) == 1 || name == "c" {
					j.AbandonRun(name)
					return errors.New(name + " has failed")
				}
				j.Save(name, nil, 0)
			}
			return nil
		})
		r.work("tasks")
		r.wantEnd(r.send(message("job", "")), client.EndingDead, "c has failed")
		r.wantCount("c", 2)
	})
}

func TestALostAnswerSavesAStepOnce(t *testing.T) {
	simulate(t, func(r *rig) {
		r.task("child", func(j *job) error { return j.answer("paid", nil) })
		r.task("job", func(j *job) error {
			if !j.d.HasSteps {
				r.server.Load().Drop(brokertest.ToClients, protocol.OpStep, 1)
				time.AfterFunc(time.Second, r.server.Load().CutAll)
			}
			return j.answer(j.call("charge", message("child", ""), 0))
		})
		r.work("tasks")
		r.wantEnd(r.send(message("job", "")), client.EndingDone, "paid")
		r.wantCount("child", 1)
	})
}

func TestMistakesRejectTheJobEvenIfItSwallowsThem(t *testing.T) {
	for want, f := range map[string]func(*job){
		"used twice":       func(j *job) { j.run("a", ""); j.run("a", "") },
		"1 to 255 bytes":   func(j *job) { j.run("", "") },
		"the limit is":     func(j *job) { j.run("a", strings.Repeat("x", protocol.MaxStepValueBytes+1)) },
		"have the key":     func(j *job) { j.Gather("a", twins(), 0) },
		"cannot have a de": func(j *job) { j.Send("a", attempt.Child{Message: &client.Message{Topic: "tasks", UniqueKey: "k"}}) },
		"two levels":       func(j *job) { j.Gather("a", make([]attempt.Child, protocol.MaxJobChildren+1), 0) },
	} {
		t.Run(want, func(t *testing.T) {
			simulate(t, func(r *rig) {
				r.task("job", func(j *job) error {
					f(j)
					j.run("later", "")
					return nil
				})
				r.work("tasks")
				r.wantEnd(r.send(message("job", "")), client.EndingDead, want)
				r.wantCount("later", 0)
			})
		})
	}
}

func twins() []attempt.Child {
	return []attempt.Child{{Key: "k", Message: message("child", "")}, {Key: "k", Message: message("child", "")}}
}

func TestASuspensionWaitsForRunningFunctions(t *testing.T) {
	simulate(t, func(r *rig) {
		r.task("job", func(j *job) error {
			if _, saved, _ := j.BeginRun("slow"); !saved {
				r.count("slow")
				time.AfterFunc(3*time.Second, func() { j.Save("slow", nil, 0) })
			}
			return j.Sleep("nap", time.Second)
		})
		r.work("tasks")
		r.wantEnd(r.send(message("job", "")), client.EndingDone, "")
		r.wantCount("slow", 1)
	})
}

// A function that ran without BeginRun would not hold up the suspension, and its value would be lost.
func TestNoStepMayOmitItsBeginningWhileASuspensionWaits(t *testing.T) {
	simulate(t, func(r *rig) {
		r.task("job", func(j *job) error {
			if _, saved, _ := j.BeginRun("slow"); !saved {
				time.AfterFunc(3*time.Second, func() {
					if j.NextIsNew() {
						r.Error("the next step may run without BeginRun")
					}
					j.Save("slow", nil, 0)
				})
			}
			return j.Sleep("nap", time.Second)
		})
		r.work("tasks")
		r.wantEnd(r.send(message("job", "")), client.EndingDone, "")
	})
}

func TestAFormerHolderCannotChangeOrListSteps(t *testing.T) {
	simulate(t, func(r *rig) {
		r.send(message("job", ""))
		s, err := r.c.Register(r.ctx, "tasks", client.RegisterOptions{Create: true})
		r.must(err)
		batch, err := s.Pop(r.ctx, client.PopOptions{Topic: "tasks", Invisible: time.Second})
		r.must(err)
		time.Sleep(3 * time.Second)
		d := batch.Deliveries[0]
		_, _, err = clienthook.Of(d).ChangeSteps(r.ctx, []plumbing.StepChange{{Op: protocol.SendChild, Name: "a", Child: message("child", "")}})
		if _, _, listed := clienthook.Of(d).ListSteps(r.ctx, ""); !errors.Is(err, client.ErrStale) || !errors.Is(listed, client.ErrStale) {
			r.Errorf("a change gives %v, and a list gives %v", err, listed)
		}
		r.wantNoSteps()
	})
}

func TestSignals(t *testing.T) {
	simulate(t, func(r *rig) {
		r.task("job", func(j *job) error {
			early, _, _ := j.Wait("early", attempt.Signal{})
			awaited, _, _ := j.Wait("awaited", attempt.Signal{Timeout: time.Hour})
			_, timedOut, _ := j.Wait("late", attempt.Signal{Timeout: time.Second})
			ran, _ := j.run("run", "own")
			return j.answer(fmt.Sprint(string(early), string(awaited), timedOut, ran), j.Sleep("nap", 5*time.Second))
		})
		ref := r.send(message("job", ""))
		signal := func(ref client.JobRef, name, value string, wantDuplicate bool, want error) {
			r.Helper()
			if duplicate, err := r.c.Signal(r.ctx, ref, name, []byte(value)); duplicate != wantDuplicate || !errors.Is(err, want) {
				r.Fatalf("signal %s: duplicate %t, %v; want %t, %v", name, duplicate, err, wantDuplicate, want)
			}
		}
		signal(ref, "early", "", false, client.ErrSignalTooEarly)
		r.must(r.c.CreateGroupWith(r.ctx, "tasks", client.GroupOptions{}))
		r.must(admin.PauseGroup(r.ctx, r.c, "tasks", time.Second))
		r.work("tasks")
		signal(ref, "early", "1", false, nil)
		signal(ref, "early", "2", true, client.ErrSignalDiffers)
		signal(ref, "run", "foreign", false, nil)
		signal(client.JobRef{ID: ref.ID, Tag: "other"}, "awaited", "", false, client.ErrMessageNotFound)
		time.Sleep(2 * time.Second)
		r.wantState(ref, "suspended")
		signal(ref, "awaited", "3", false, nil)
		time.Sleep(2 * time.Second)
		signal(ref, "late", "", false, client.ErrSignalTooLate)
		r.wantEnd(ref, client.EndingDone, "13trueown")
		signal(ref, "awaited", "", false, client.ErrJobEnded)
		r.wantNoSteps()
	})
}

func TestOneHandlerFinishesThreeLevels(t *testing.T) {
	simulate(t, func(r *rig) {
		r.task("sum", func(j *job) error {
			if len(j.body()) == 3 {
				return j.answer("1", nil)
			}
			var children []attempt.Child
			for _, key := range []string{"a", "b", "c"} {
				children = append(children, attempt.Child{Key: key, Message: message("sum", j.body()+key)})
			}
			if j.d.HasSteps {
				slices.Reverse(children)
			}
			ended, _, err := j.Gather("parts", children, 0)
			sum := 0
			for _, x := range ended {
				n, _ := strconv.Atoi(string(x.Value))
				sum += n
			}
			return j.answer(strconv.Itoa(sum), err)
		})
		r.work("tasks")
		began := time.Now()
		r.wantEnd(r.send(message("sum", "")), client.EndingDone, "27")
		if took := time.Since(began); took >= time.Second {
			r.Errorf("the tree took %v, so it has waited for a sweep", took)
		}
		r.wantCount("sum", 27+2*(9+3+1))
		r.wantNoSteps()
	}, func(o *broker.Options) { o.Limits.Unsettled = 4 })
}

// failingTree registers a parent that calls a middle job, which calls a leaf that fails the first time.
func failingTree(r *rig) {
	r.task("leaf", func(j *job) error {
		if r.count("leaf runs") == 1 {
			return errors.New("card declined")
		}
		return j.answer("paid", nil)
	})
	r.task("middle", func(j *job) error { return j.answer(j.call("leaf", message("leaf", ""), time.Minute)) })
}

func TestOneRetryOfTheParentResumesAFailedTree(t *testing.T) {
	simulate(t, func(r *rig) {
		failingTree(r)
		r.task("parent", func(j *job) error { return j.answer(j.call("middle", message("middle", ""), time.Minute)) })
		r.work("tasks")
		ref := r.send(message("parent", ""))
		r.wantEnd(ref, client.EndingDead, "card declined")
		time.Sleep(2 * time.Minute) // the time-outs must start again
		r.retryDead(ref)
		r.wantEnd(ref, client.EndingDone, "paid")
		if sent := r.stat("messages_sent"); sent != 3 {
			r.Errorf("%d messages were sent, want 3", sent)
		}
		r.wantNoSteps()
	})
}

func TestAHandledFailureIsFinal(t *testing.T) {
	simulate(t, func(r *rig) {
		failingTree(r)
		r.task("parent", func(j *job) error {
			_, err := j.call("charge", message("leaf", ""), 0)
			if errors.As(err, new(childFailed)) {
				j.run("release", "")
			}
			return err
		})
		r.work("tasks")
		ref := r.send(message("parent", ""))
		r.wantEnd(ref, client.EndingDead, "card declined")
		r.wantEnd(client.JobRef{ID: r.steps(ref)[1].ID}, client.EndingCancelled, "")
		r.retryDead(ref)
		r.wantEnd(ref, client.EndingDead, "child closed dead: card declined")
		r.wantCount("leaf", 1)
		r.wantCount("release", 1)
	})
}

func TestAFailureIsNotHandledIfItsChildWasRetriedMeanwhile(t *testing.T) {
	simulate(t, func(r *rig) {
		failingTree(r)
		r.task("parent", func(j *job) error {
			result, err := j.call("charge", message("leaf", ""), 0)
			if errors.As(err, new(childFailed)) {
				r.retryDead(client.JobRef{Topic: "tasks", ID: r.steps(client.JobRef{Topic: "tasks", ID: j.d.ID})[1].ID})
				j.run("release", "")
			}
			return j.answer(result, err)
		})
		r.work("tasks")
		r.wantEnd(r.send(message("parent", "")), client.EndingDone, "paid")
		r.wantCount("release", 0)
	})
}

// awaitElsewhere starts a parent whose child is in a topic without a worker, and returns both jobs.
func awaitElsewhere(r *rig, child client.Message, timeout time.Duration) (parentRef, childRef client.JobRef) {
	child.Topic, child.Tag = "other", "child"
	r.task("child", func(*job) error { return nil })
	r.task("parent", func(j *job) error { return j.answer(j.call("call", &child, timeout)) })
	r.work("tasks")
	parentRef = r.send(message("parent", ""))
	r.wantState(parentRef, "suspended")
	return parentRef, client.JobRef{Topic: "other", ID: r.steps(parentRef)[1].ID}
}

func TestAParentResumesHoweverItsChildEnds(t *testing.T) {
	for want, end := range map[string]func(r *rig, child client.JobRef) error{
		"failed cancelled": func(r *rig, child client.JobRef) error { _, err := r.c.CancelJob(r.ctx, child); return err },
		"a purge":          func(r *rig, _ client.JobRef) error { return admin.PurgeTopic(r.ctx, r.c, "other") },
		"failed dropped":   func(r *rig, _ client.JobRef) error { return admin.DeleteTopic(r.ctx, r.c, "other") },
		"start deadline":   func(*rig, client.JobRef) error { time.Sleep(10 * time.Second); return nil },
	} {
		t.Run(want, func(t *testing.T) {
			simulate(t, func(r *rig) {
				r.work("other")()
				parent, child := awaitElsewhere(r, client.Message{StartWithin: 10 * time.Second}, 0)
				r.must(end(r, child))
				r.wantEnd(parent, client.EndingDead, want)
			})
		})
	}
}

func TestAParentIsRejectedWhileOnlyOtherGroupsReadTheTopicOfItsChild(t *testing.T) {
	const advice = "start a worker in the group other"
	t.Run("before the child is sent", func(t *testing.T) {
		simulate(t, func(r *rig) {
			r.task("child", func(j *job) error { return j.answer("paid", nil) })
			r.task("parent", func(j *job) error {
				return j.answer(j.call("call", &client.Message{Topic: "other", Tag: "child"}, time.Minute))
			})
			r.work("tasks")
			stop := r.workIn("billing", "other")
			parent := r.send(message("parent", ""))
			r.wantEnd(parent, client.EndingDead, advice)
			r.wantCount("child", 0)
			stop()
			time.Sleep(2 * time.Minute) // the retry must restart the time-out, although the step has no child yet
			r.work("other")
			r.retryDead(parent)
			r.wantEnd(parent, client.EndingDone, "paid")
		})
	})
	t.Run("after the child is sent", func(t *testing.T) {
		simulate(t, func(r *rig) {
			parent, _ := awaitElsewhere(r, client.Message{}, 0)
			r.workIn("audit", "other")
			r.wantEnd(parent, client.EndingDead, advice)
			r.work("other")
			r.retryDead(parent)
			r.wantEnd(parent, client.EndingDone, "")
			r.wantCount("child", 2) // once in each group
		})
	})
}

func TestAChildMissesItsStartDeadlineAlthoughItsGroupDoesNotExist(t *testing.T) {
	simulate(t, func(r *rig) {
		parent, child := awaitElsewhere(r, client.Message{StartWithin: 10 * time.Second}, 0)
		time.Sleep(9 * time.Second)
		r.wantState(parent, "suspended")
		r.wantEnd(parent, client.EndingDead, "start deadline")
		r.close()
		r.open()
		r.work("other")
		time.Sleep(2 * time.Second)
		r.wantEnd(child, client.EndingCancelled, "") // as a dead letter, it could be retried after a compensation
		r.retryDead(parent)
		r.wantEnd(parent, client.EndingDead, "start deadline")
		r.wantCount("child", 0)
	})
}

func TestOfTwoStepsThatWaitAtTheSameTimeTheSecondRejectsTheJob(t *testing.T) {
	simulate(t, func(r *rig) {
		r.task("job", func(j *job) error {
			r.server.Load().Drop(brokertest.ToClients, protocol.OpStep, 1) // keeps the first step in progress
			go j.Sleep("nap", time.Second)
			time.Sleep(time.Millisecond)
			j.Wait("approved", attempt.Signal{})
			return nil
		})
		r.work("tasks")
		r.wantEnd(r.send(message("job", "")), client.EndingDead, `steps "nap" and "approved" wait at the same time`)
		r.wantCount("job", 1)
	})
}

func TestAfterARestoreTheMissingStepsRunAgainWithTheSameKeys(t *testing.T) {
	simulate(t, func(r *rig) {
		r.task("child", func(j *job) error { return j.answer(attempt.Key(j.d, ""), nil) })
		r.task("parent", func(j *job) error {
			j.run("before", "")
			if _, _, err := j.Wait("go", attempt.Signal{}); err != nil {
				return err
			}
			j.run("after", "")
			childKey, err := j.call("call", message("child", ""), 0)
			return j.answer(attempt.Key(j.d, "after")+" "+childKey, err)
		})
		stop := r.work("tasks")
		parent := r.send(message("parent", ""))
		r.wantState(parent, "suspended")
		stop()
		saved := filepath.Join(r.TempDir(), "backup")
		_, err := backup.ToDirectory(r.ctx, r.c, saved, backup.Options{})
		r.must(err)
		finish := func() string {
			defer r.work("tasks")()
			_, err := r.c.Signal(r.ctx, parent, "go", nil)
			r.must(err)
			r.wantEnd(parent, client.EndingDone, "")
			end, err := r.c.Wait(r.ctx, parent)
			r.must(err)
			return string(end.Result)
		}
		first := finish()

		r.close()
		r.options.Dir = filepath.Join(r.TempDir(), "data")
		_, err = backup.FromDirectory(r.ctx, saved, r.options.Dir, func(backup.Progress) {})
		r.must(err)
		r.open()
		if second := finish(); second != first {
			r.Errorf("the keys are %s after the restore, and were %s", second, first)
		}
		r.wantCount("before", 1)
		r.wantCount("after", 2)
		r.wantCount("child", 2)
	})
}

func TestChildrenThatNothingAwaitsAreCancelledBeforeTheirFirstWorkerStarts(t *testing.T) {
	for name, abandon := range map[string]func(r *rig, parent client.JobRef){
		"time-out": func(r *rig, parent client.JobRef) { r.wantEnd(parent, client.EndingDead, "timed_out") },
		"cancel":   func(r *rig, parent client.JobRef) { r.c.CancelJob(r.ctx, parent) },
		"purge":    func(r *rig, _ client.JobRef) { r.must(admin.PurgeTopic(r.ctx, r.c, "tasks")) },
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(r *rig) {
				parent, child := awaitElsewhere(r, client.Message{}, 20*time.Second)
				abandon(r, parent)
				time.Sleep(2 * time.Second)
				r.close()
				r.open()
				r.work("other")
				time.Sleep(2 * time.Second)
				r.wantEnd(child, client.EndingCancelled, "")
				r.wantCount("child", 0)
			})
		})
	}
}

func TestAChildWithTheKeyThatItsAncestorBlocksIsRefused(t *testing.T) {
	simulate(t, func(r *rig) {
		keyed := func(tag string) *client.Message { return &client.Message{Topic: "tasks", Tag: tag, OrderKey: "k"} }
		r.must(r.c.CreateGroupWith(r.ctx, "tasks", client.GroupOptions{Ordered: true}))
		r.task("middle", func(j *job) error { return j.answer(j.call("leaf", keyed("leaf"), 0)) })
		r.task("parent", func(j *job) error { return j.answer(j.call("middle", message("middle", ""), 0)) })
		r.work("tasks")
		r.wantEnd(r.send(keyed("parent")), client.EndingDead, "would wait forever")
	})
}

func TestJobsThatAwaitEachOthersKeysDoNotDeadlock(t *testing.T) {
	simulate(t, func(r *rig) {
		keyed := func(tag, key, body string) *client.Message {
			return &client.Message{Topic: "tasks", Tag: tag, OrderKey: key, Body: []byte(body)}
		}
		r.must(r.c.CreateGroupWith(r.ctx, "tasks", client.GroupOptions{Ordered: true}))
		r.task("leaf", func(*job) error { return nil })
		for name, timeout := range map[string]time.Duration{"unlimited": 0, "limited": time.Minute} {
			r.task(name, func(j *job) error {
				if err := j.Sleep("until both have their keys", time.Second); err != nil {
					return err
				}
				return j.answer(j.call("leaf", keyed("leaf", j.body(), ""), timeout))
			})
		}
		r.work("tasks")
		first, second := r.send(keyed("unlimited", "x", "y")), r.send(keyed("unlimited", "y", "x"))
		r.wantEnd(first, client.EndingDead, "could deadlock")
		r.wantEnd(second, client.EndingDead, "could deadlock")
		r.wantEnd(r.send(keyed("limited", "a", "b")), client.EndingDone, "")
	})
}

func TestStartedJobsFinishAlthoughTogetherTheyFillTheLimit(t *testing.T) {
	simulate(t, func(r *rig) {
		r.task("leaf", func(*job) error { return nil })
		r.task("job", func(j *job) error {
			for i := range 5 {
				if err := j.Sleep(fmt.Sprint("nap ", i), time.Second); err != nil {
					return err
				}
				if _, err := j.call(fmt.Sprint("leaf ", i), message("leaf", ""), 0); err != nil {
					return err
				}
			}
			return nil
		})
		r.work("tasks")
		first, second := r.send(message("job", "a")), r.send(message("job", "b"))
		r.wantEnd(first, client.EndingDone, "")
		r.wantEnd(second, client.EndingDone, "")
	}, func(o *broker.Options) { o.Limits.Steps = 20 })
}

func TestNewJobsWaitWhileStartedOnesUseHalfOfTheLimit(t *testing.T) {
	simulate(t, func(r *rig) {
		r.task("job", func(j *job) error {
			j.run(j.body()+"1", "")
			j.run(j.body()+"2", "")
			return j.Sleep("nap", 12*time.Second)
		})
		r.work("tasks")
		first := r.send(message("job", "a"))
		r.wantState(first, "suspended")
		second := r.send(message("job", "b"))
		r.wantEnd(first, client.EndingDone, "")
		r.wantCount("b1", 0)
		r.wantEnd(second, client.EndingDone, "")
	}, func(o *broker.Options) { o.Limits.Steps = 4 })
}

func TestAJobThatHasWaitedOutlastsItsStartDeadlineAndItsTopicsLimits(t *testing.T) {
	simulate(t, func(r *rig) {
		r.must(r.c.UpdateTopicWith(r.ctx, "tasks", client.TopicOptions{MaxAge: time.Minute}))
		r.task("job", func(j *job) error { return j.Sleep("nap", 2*time.Minute) })
		r.work("tasks")
		ref := r.send(&client.Message{Topic: "tasks", Tag: "job", StartWithin: time.Second})
		time.Sleep(110 * time.Second)
		r.wantEnd(ref, client.EndingDone, "")
	})
}

func TestTheCopyOfADeadChildHasNewKeys(t *testing.T) {
	simulate(t, func(r *rig) {
		keys := make(chan string, 2)
		r.task("child", func(j *job) error {
			if keys <- attempt.Key(j.d, "step"); r.count("run") == 1 {
				return errors.New("declined")
			}
			return nil
		})
		r.task("job", func(j *job) error {
			_, err := j.Send("child", attempt.Child{Message: message("child", "")})
			return err
		})
		r.work("tasks")
		r.send(message("job", ""))
		original := <-keys
		time.Sleep(time.Second)
		_, err := r.c.RetryDead(r.ctx, "tasks", client.DeadQuery{}, client.DeadOptions{To: "tasks"})
		r.must(err)
		if <-keys == original {
			r.Error("the copy has the keys of the dead job")
		}
	})
}

func TestKeysAreStableAndDistinct(t *testing.T) {
	simulate(t, func(r *rig) {
		keys := map[string]bool{}
		note := func(j *job) { keys[attempt.Key(j.d, "")], keys[attempt.Key(j.d, "a")] = true, true }
		r.task("child", func(j *job) error { note(j); return nil })
		r.task("parent", func(j *job) error {
			note(j)
			_, _, err := j.Gather("a", []attempt.Child{{Message: message("child", "")}, {Key: "k", Message: message("child", "")}}, 0)
			return err
		})
		r.work("tasks")
		r.wantEnd(r.send(message("parent", "")), client.EndingDone, "")
		if len(keys) != 6 {
			r.Errorf("three jobs have the keys %v", keys)
		}
	})
}
