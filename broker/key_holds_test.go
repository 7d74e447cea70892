package broker

import (
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/protocol"
)

// runningJob is the message a0 of an ordered group while the session holder works on it. The session other is idle.
type runningJob struct {
	*conn
	holder, other uint64
	receipt       []byte
	token         uint64
	id            [16]byte
}

// startJob leases a0 for a minute. The invisible time of the group is 5 s and its session timeout 20 s.
func startJob(r *rig) *runningJob {
	c, s := r.keyed(protocol.GroupRules{Ordered: true, InvisibleMs: 5000, SessionTimeoutMs: 20_000})
	sent := c.send("jobs", codec.Message{OrderKey: "a", Body: []byte("a0")})
	r.commit()
	req := popRequest(s, "jobs", 1)
	req.InvisibleMs = 60_000
	row := c.pop(req).Rows[0]
	return &runningJob{c, s, c.register("g", "other").Session, slices.Clone(row.Receipt), row.Token, sent[0].MessageID}
}

// wait lets time pass while both sessions send heartbeats.
func (j *runningJob) wait(d time.Duration) {
	for ; d > 0; d -= time.Second {
		for _, session := range []uint64{j.holder, j.other} {
			j.call(protocol.OpHeartbeat, 0, &protocol.HeartbeatRequest{Session: session})
		}
		j.r.advance(time.Second)
	}
}

func (j *runningJob) wantKeyBusy(busy bool, when string) {
	j.r.t.Helper()
	if got, _ := j.take(j.other, 10); len(got) > 1 || (len(got) == 0) != busy {
		j.r.t.Fatalf("%s: the other worker gets %q; the key should be busy: %t", when, got, busy)
	}
}

// revocations are the ways in which a runningJob can lose its lease, with the time for which a silent holder keeps the key.
var revocations = map[string]struct {
	revoke func(j *runningJob)
	holds  time.Duration
}{
	"purge": {func(j *runningJob) {
		j.ok(protocol.OpPurgeTopic, 0, &protocol.NameRequest{Name: "jobs"}, nil)
	}, time.Minute},
	"topic delete": {func(j *runningJob) {
		j.ok(protocol.OpDeleteTopic, 0, &protocol.NameRequest{Name: "jobs"}, nil)
		j.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1}, nil)
	}, time.Minute},
	"reset to earliest": {func(j *runningJob) {
		j.ok(protocol.OpResetGroup, 0, &protocol.ResetGroupRequest{Group: "g", Topic: "jobs"}, nil)
	}, time.Minute},
	"reset to latest": {func(j *runningJob) {
		j.ok(protocol.OpResetGroup, 0, &protocol.ResetGroupRequest{Group: "g", Topic: "jobs", To: protocol.ResetToLatest}, nil)
	}, time.Minute},
	"lease release": {func(j *runningJob) {
		j.ok(protocol.OpChangeLease, 0, &protocol.ChangeLeaseRequest{Group: "g", Topic: "jobs"}, nil)
	}, 5 * time.Second},
	"session fence": {func(j *runningJob) {
		j.ok(protocol.OpFenceSession, 0, &protocol.FenceSessionRequest{Session: j.holder}, nil)
	}, 20 * time.Second},
	"takeover from a connected process": {func(j *runningJob) {
		req := &protocol.RegisterRequest{Group: "g", ConsumerID: "a", Nonce: [16]byte{0xff}}
		j.r.dial().ok(protocol.OpRegister, 0, req, nil)
	}, 20 * time.Second},
}

func TestRevokedLeaseHoldsKeyUntilHolderAnswers(t *testing.T) {
	t.Parallel()
	for name, x := range revocations {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, nil)
			j := startJob(r)
			x.revoke(j)
			j.sendKeys("a")
			j.wantKeyBusy(true, "after the revocation")
			renewal := protocol.ChangeEntry{Receipt: j.receipt, Ordinal: 1, InvisibleMs: 1000}
			j.call(protocol.OpChangeInvisible, 0, &protocol.ChangeInvisibleRequest{
				Session: j.holder, Entries: []protocol.ChangeEntry{renewal},
			})
			j.wantKeyBusy(true, "after a refused renewal")
			r.again(func(what string) {
				j.conn = r.dial()
				j.wantKeyBusy(true, what)
			})
			j.call(protocol.OpAck, 0, &protocol.AckRequest{Session: j.holder, Entries: []protocol.AckEntry{{Receipt: j.receipt}}})
			j.wantKeyBusy(false, "after the ack")
		})
	}
}

func TestKeyHoldOfSilentHolderExpires(t *testing.T) {
	for name, x := range revocations {
		t.Run(name, func(t *testing.T) {
			j := startJob(newRig(t, nil))
			x.revoke(j)
			j.sendKeys("a")
			j.wait(x.holds - time.Second)
			j.wantKeyBusy(true, "a second before the hold ends")
			j.wait(2 * time.Second)
			j.wantKeyBusy(false, "a second after it")
		})
	}
}

func TestHoldKeyOutlastsTheLeaseOfACancelledJob(t *testing.T) {
	t.Parallel()
	for name, cancel := range map[string]func(*runningJob){
		"cancel": func(j *runningJob) {
			j.ok(protocol.OpCancel, 0, &protocol.CancelRequest{MessageID: j.id}, nil)
		},
		"topic delete": revocations["topic delete"].revoke,
	} {
		for end, finish := range map[string]func(*runningJob){
			"ack":  func(j *runningJob) { j.ack(j.holder, j.receipt) },
			"time": func(j *runningJob) { j.wait(22 * time.Second) },
			"session": func(j *runningJob) {
				j.ok(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: j.holder}, nil)
			},
		} {
			t.Run(name+"/"+end, func(t *testing.T) {
				j := startJob(newRig(t, nil))
				cancel(j)
				j.sendKeys("a")
				hold := func(session uint64) (answer protocol.HoldKeyAnswer) {
					req := &protocol.HoldKeyRequest{Session: session, Token: j.token, ForMs: 90_000, Topic: "jobs"}
					j.ok(protocol.OpHoldKey, 0, req, &answer)
					return answer
				}
				j.wantKeyBusy(true, "after the cancellation")
				if own, other := hold(j.holder).HeldMs, hold(j.other).HeldMs; own != 90_000 || other != 0 {
					t.Fatalf("the key is held for %d ms for the holder, and for %d ms for another session", own, other)
				}
				j.r.again(func(what string) {
					j.conn = j.r.dial()
					j.wantKeyBusy(true, what)
				})
				j.wait(70 * time.Second)
				j.wantKeyBusy(true, "after the end of the lease")
				finish(j)
				j.wantKeyBusy(false, "after the end of the hold")
			})
		}
	}
}

func TestDeletedUserHoldsKeyUntilItsSessionTimeout(t *testing.T) {
	r, root := rigWithWorker(t)
	rules := protocol.GroupRules{Ordered: true, SessionTimeoutMs: 20_000}
	root.ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: rules}, nil)
	root.sendKeys("a")
	w := r.as("w")
	j := &runningJob{conn: root, holder: w.register("g", "a").Session, other: root.register("g", "other").Session}
	w.pop(popRequest(j.holder, "jobs", 1))
	root.deleteUser("w")
	j.wait(19 * time.Second)
	j.wantKeyBusy(true, "a second before the session would have timed out")
	j.wait(2 * time.Second)
	j.wantKeyBusy(false, "a second after it")
}

func TestKeyHoldEndsWithSession(t *testing.T) {
	j := startJob(newRig(t, nil))
	revocations["purge"].revoke(j)
	j.sendKeys("a")
	j.wantKeyBusy(true, "after the purge")
	j.ok(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: j.holder}, nil)
	j.wantKeyBusy(false, "after the holder has left")
}

func TestRestartedWorkerDoesNotWaitForItsKeys(t *testing.T) {
	r := newRig(t, nil)
	j := startJob(r)
	r.loop.Close(j.conn)
	j.conn = r.dial()
	revocations["takeover from a connected process"].revoke(j)
	j.wantKeyBusy(false, "after the takeover from a process whose connection is closed")
}

func TestResetHoldsKeyBrieflyForClientThatDoesNotAnswer(t *testing.T) {
	r := newRig(t, nil)
	j := startJob(r)
	old := r.dial()
	old.hello(protocol.FeatureLeaseChanged)
	old.pop(popRequest(j.holder, "jobs", 1))
	revocations["reset to earliest"].revoke(j)
	j.wait(4 * time.Second)
	j.wantKeyBusy(true, "within the invisible time")
	j.wait(2 * time.Second)
	j.wantKeyBusy(false, "after it")
}

func TestStalledConsumerHoldsKeyForOneInvisibleTime(t *testing.T) {
	r := newRig(t, nil)
	c, _ := r.keyed(protocol.GroupRules{
		Ordered: true, InvisibleMs: 20_000, StalledMs: 60_000, OnStalled: protocol.OnStalledRelease,
	})
	c.sendKeys("a")
	stuck, other := r.worker("g", "stuck"), r.worker("g", "other")
	req := popRequest(stuck.session, "jobs", 1)
	req.InvisibleMs = 600_000
	stuck.pop(req)
	stuck.held, stuck.gotOn = 1, r.clock.mono
	r.live(70*time.Second, stuck, other)
	if a := other.take(1); len(a.Rows) != 0 || a.Leased != 0 {
		t.Fatalf("10 s after the release: %d messages delivered and %d leased, want none", len(a.Rows), a.Leased)
	}
	r.live(20*time.Second, stuck, other)
	if a := other.take(1); len(a.Rows) != 1 {
		t.Error("the key is still busy 30 s after the release")
	}
}

func TestLeaseRemovedByRetentionHoldsKey(t *testing.T) {
	r := newRig(t, nil)
	j := startJob(r)
	r.e.node.Hold(func(tx *journal.Tx) { // as the hard limit of the log does when it has no room for a copy
		slot, _ := tx.State.Topics.Named("jobs")
		rec := &codec.Retain{Queues: []codec.QueueBegin{{Topic: tx.State.Topics.At(slot).ID, Begin: 1}}}
		if _, err := tx.Write(journal.Need{}, func(tx *journal.Tx) { tx.Append(rec) }); err != nil {
			t.Error(err)
		}
	})
	j.sendKeys("a")
	j.wantKeyBusy(true, "after the removal")
	j.ack(j.holder, j.receipt)
	j.wantKeyBusy(false, "after the ack")
}

func TestFirstKeyRuleCountsRunningJobs(t *testing.T) {
	for name, addRule := range map[string]func(*conn){
		"group update": func(c *conn) {
			c.ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: protocol.GroupRules{Ordered: true}}, nil)
		},
		"group key": func(c *conn) {
			limit := &protocol.SetKeyLimitRequest{Running: 1, PerSecond: protocol.UnlimitedPerKey, Group: "g", Key: "a"}
			c.ok(protocol.OpSetKeyLimit, 0, limit, nil)
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, nil)
			c, s := r.keyed(protocol.GroupRules{})
			c.sendKeys("a", "a", "a")
			_, receipts := c.take(s, 2)
			addRule(c)
			for _, receipt := range receipts {
				got, _ := c.take(s, 1)
				r.want(got)
				c.ack(s, receipt)
			}
			got, _ := c.take(s, 1)
			r.want(got, "a2")
		})
	}
}

func TestRetriedDeadLetterKeepsItsPlaceAfterReset(t *testing.T) {
	for name, onDead := range map[string]protocol.OnDead{"hold": protocol.OnDeadHold, "free": protocol.OnDeadFree} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, nil)
			c, s := r.keyed(protocol.GroupRules{Ordered: true, OnDead: onDead})
			c.sendKeys("a", "a", "a", "a")
			for range 2 {
				_, receipts := c.take(s, 1)
				c.ack(s, receipts...)
			}
			_, receipts := c.take(s, 1)
			c.change(s, protocol.ChangeEntry{Receipt: receipts[0], Ordinal: 1, Cause: protocol.CauseReject})
			c.ok(protocol.OpResetGroup, 0, &protocol.ResetGroupRequest{Group: "g", Topic: "jobs"}, nil)
			dead := c.dead(protocol.ListDeadRequest{Group: "g"})[0]
			c.ok(protocol.OpRetryDead, 0, &protocol.DeadRequest{
				Group: "g", Topic: "jobs", Entries: []protocol.DeadRef{{Offset: dead.Offset, Token: dead.Token}},
			}, nil)
			for _, want := range []string{"a0", "a1", "a2", "a3"} {
				got, receipts := c.take(s, 10)
				r.want(got, want)
				c.ack(s, receipts...)
			}
		})
	}
}

// restoreTo kills the broker and starts it from the log up to end, as a restore of a backup does.
func (r *rig) restoreTo(end uint64) *conn {
	r.commit()
	r.e.Abort()
	(&randomHistory{rig: r}).cut(end)
	r.open()
	return r.dial()
}

func TestLeaseThatComesBackAfterRestoreHoldsKey(t *testing.T) {
	t.Parallel()
	// Each returns the session and the receipt that hold the message afterwards.
	for name, comeBack := range map[string]func(c *conn, s uint64, receipt []byte) (uint64, []byte){
		"renewal": func(c *conn, s uint64, receipt []byte) (uint64, []byte) {
			c.change(s, protocol.ChangeEntry{Receipt: receipt, Ordinal: 1, InvisibleMs: 30_000})
			return s, receipt
		},
		"reclaim": func(c *conn, s uint64, receipt []byte) (uint64, []byte) {
			var a protocol.RegisterAnswer
			c.ok(protocol.OpRegister, 0, &protocol.RegisterRequest{
				Group: "g", ConsumerID: "a", Nonce: [16]byte{0xff}, Previous: s, Receipts: [][]byte{receipt},
			}, &a)
			return a.Session, a.Reclaimed[0].Receipt
		},
	} {
		// With many messages behind it, the index entry of the lease is not in memory after the start.
		for _, behind := range []int{1, 3000} {
			t.Run(name+"/"+strconv.Itoa(behind), func(t *testing.T) {
				r := newRig(t, nil)
				c, s := r.keyed(protocol.GroupRules{Ordered: true})
				other := c.register("g", "other").Session
				c.take(s, 1) // subscribes
				c.sendKeys(slices.Repeat([]string{"a"}, 1+behind)...)
				backup := r.e.Log().Appended()
				_, receipts := c.take(s, 1)
				c = r.restoreTo(backup)
				s, receipt := comeBack(c, s, receipts[0])
				got, _ := c.take(other, 1)
				r.want(got)
				if res := c.ack(s, receipt); res[0].Status != protocol.OK {
					t.Fatalf("ack: %+v", res[0])
				}
				got, _ = c.take(other, 1)
				r.want(got, "a1")
			})
		}
	}
}

func TestLostLeaseDoesNotComeBackToBusyKey(t *testing.T) {
	r := newRig(t, nil)
	c, s := r.keyed(protocol.GroupRules{Ordered: true})
	other := c.register("g", "other").Session
	c.take(s, 1)
	c.sendKeys("a", "a")
	backup := r.e.Log().Appended()
	_, receipts := c.take(s, 1)
	c.ack(s, receipts...)
	_, receipts = c.take(s, 1)
	c = r.restoreTo(backup)
	got, _ := c.take(other, 1)
	r.want(got, "a0")
	renewal := protocol.ChangeEntry{Receipt: receipts[0], Ordinal: 1, InvisibleMs: 30_000}
	if res := c.change(s, renewal); res[0].Status != protocol.Stale {
		t.Errorf("the renewal of a1 while a0 runs again: %+v", res[0])
	}
}

// The state knows the key of a blocked message, so the leader must not record that key, and with it a start, again.
func TestRestoredLeaseCountsOnceAgainstKeyRate(t *testing.T) {
	// Each returns the consumer's session afterwards.
	for name, comeBack := range map[string]func(c *conn, s uint64, receipt []byte) uint64{
		"rejection": func(c *conn, s uint64, receipt []byte) uint64 { // the dead letter leaves its key at once
			c.change(s, protocol.ChangeEntry{Receipt: receipt, Ordinal: 1, Cause: protocol.CauseReject})
			return s
		},
		"reclaim": func(c *conn, s uint64, receipt []byte) uint64 {
			var a protocol.RegisterAnswer
			c.ok(protocol.OpRegister, 0, &protocol.RegisterRequest{
				Group: "g", ConsumerID: "a", Nonce: [16]byte{0xff}, Previous: s, Receipts: [][]byte{receipt},
			}, &a)
			return a.Session
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, nil)
			c, s := r.keyed(protocol.GroupRules{MaxKeyRate: 2})
			c.sendKeys("a", "a", "a")
			_, receipts := c.take(s, 10) // blocks a1 and a2
			c.ack(s, receipts...)
			r.advance(time.Second)
			backup := r.e.Log().Appended()
			_, receipts = c.take(s, 1)
			c = r.restoreTo(backup)
			r.advance(2 * time.Second) // earlier starts no longer count
			s = comeBack(c, s, receipts[0])
			r.advance(250 * time.Millisecond)
			got, _ := c.take(s, 10)
			r.want(got)
			r.advance(500 * time.Millisecond)
			got, _ = c.take(s, 10)
			r.want(got, "a2")
		})
	}
}

func TestLateJobsUseNoRate(t *testing.T) {
	r := newRig(t, nil)
	c, s := r.keyed(protocol.GroupRules{MaxKeyRate: 1})
	late := codec.Message{OrderKey: "a", Properties: []codec.Property{{Name: codec.PropertyStartWithin, Value: "100"}}}
	c.send("jobs", slices.Repeat([]codec.Message{late}, 30)...)
	r.commit()
	r.advance(time.Second)
	c.sendKeys("a", "a")
	r.clock.addMono(100 * time.Millisecond) // no tick is needed in between
	got, _ := c.take(s, 10)
	r.want(got, "a0")
	r.advance(800 * time.Millisecond)
	got, _ = c.take(s, 10)
	r.want(got)
	r.advance(400 * time.Millisecond)
	got, _ = c.take(s, 10)
	r.want(got, "a1")
}

func TestUnseenReleaseRefundsOnlyNewestStart(t *testing.T) {
	r := newRig(t, nil)
	c, s := r.keyed(protocol.GroupRules{MaxKeyRate: 1})
	c.sendKeys("a", "a")
	_, receipts := c.take(s, 10)
	c.change(s, protocol.ChangeEntry{Receipt: receipts[0], Ordinal: 1, Cause: protocol.CauseUnseen})
	got, receipts := c.take(s, 10)
	if len(got) != 1 {
		t.Fatalf("%q after an unseen release, want one message", got)
	}
	r.advance(1100 * time.Millisecond)
	if got, _ = c.take(s, 10); len(got) != 1 {
		t.Fatalf("%q a second later, want one message", got)
	}
	c.change(s, protocol.ChangeEntry{Receipt: receipts[0], Ordinal: 1, Cause: protocol.CauseUnseen})
	got, _ = c.take(s, 10)
	r.want(got)
}
