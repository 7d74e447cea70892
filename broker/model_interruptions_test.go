package broker

import (
	"bytes"
	"fmt"

	"github.com/leasemq/leasemq/protocol"
)

// This file models the crashes of jobs that have a checkpoint. A checkpoint that has changed since a job's latest session loss
// clears its losses, even across restarts of the broker. Such a job may never become dead, so it waits from its third crash on.

// modelCrashedJob names a job for as long as the broker runs.
type modelCrashedJob struct {
	sub uint32
	at  modelPlace
}

// modelCrashes describes the latest crashes of a job. A restart of the broker forgets it.
type modelCrashes struct {
	count      int
	attempt    int    // the attempt that crashed last
	checkpoint []byte // with which it crashed
	// The wait after that crash ends between readyMs and latestReadyMs.
	readyMs, latestReadyMs int64
}

// noteCrash precedes a session loss of the leased message e.
func (m *model) noteCrash(job modelCrashedJob, e *modelEntry) {
	hasProgressed := !bytes.Equal(e.checkpoint, e.lostWith)
	if e.lostWith = e.checkpoint; len(e.checkpoint) == 0 {
		return
	}
	if hasProgressed && e.counts.losses > 0 {
		e.counts.losses = 0
		m.cases = append(m.cases, fmt.Sprint("losses cleared by a checkpoint from before a restart: ", e.savedEpoch != m.epoch))
	}

	const minuteMs = 60_000
	past := m.crashes[job]
	next := modelCrashes{count: past.count + 1, attempt: e.counts.attempts, checkpoint: e.checkpoint}
	isStuck := bytes.Equal(e.checkpoint, past.checkpoint)
	if m.nowMs-e.sinceMs >= 3*minuteMs || m.nowMs-past.readyMs >= 60*minuteMs {
		next.count = 1
	} else if !isStuck {
		next.count = min(next.count, 5)
	}
	next.readyMs = m.nowMs + int64(max(next.count-2, 0))*30_000
	next.latestReadyMs = next.readyMs
	if isStuck && next.count >= 5 {
		longestMs := modelLongWaitMs(next.count)
		next.readyMs, next.latestReadyMs = m.nowMs+longestMs/2, m.nowMs+longestMs
	}
	if next.count > 2 {
		m.cases = append(m.cases, fmt.Sprint("waits after crashes, random: ", next.readyMs != next.latestReadyMs))
	}
	m.crashes[job] = next
}

// modelLongWaitMs returns the longest wait of a job that makes no progress, from its fifth crash on.
func modelLongWaitMs(count int) int64 {
	profile, _ := protocol.ProfileNamed(protocol.WorkerProfile)
	return min(int64(profile.Rules.BackOffMinMs)<<min(count+2, 30), int64(profile.Rules.BackOffMaxMs))
}

// readyAfterCrash returns when a leased message whose holder is gone can start again: at atMs, unless it must wait longer.
func (m *model) readyAfterCrash(job modelCrashedJob, e *modelEntry, atMs int64) int64 {
	past, ok := m.crashes[job]
	if !ok || past.attempt != e.counts.attempts {
		return atMs
	}
	if past.readyMs != past.latestReadyMs {
		m.randomWaits = append(m.randomWaits, modelRandomWait{job, e, max(atMs, past.latestReadyMs)})
	}
	return max(atMs, past.readyMs)
}

// modelRandomWait is a wait whose end the broker chooses between the entry's endMs and latestMs.
type modelRandomWait struct {
	job      modelCrashedJob
	entry    *modelEntry
	latestMs int64
}

// observeCrashes checks and adopts the waits that the broker has chosen at random, and counts the cases that the model has met.
func (d *lockstep) observeCrashes() {
	for _, w := range d.m.randomWaits {
		if e := w.entry; e.state == modelRequeued {
			slot, _ := d.e.node.State.Leases.Subs.SlotOf(w.job.sub)
			chosenMs := d.e.node.State.Leases.Look(slot, w.job.at.queue, w.job.at.offset).AtMs
			if chosenMs < e.endMs || chosenMs > w.latestMs {
				d.fail("the crashed job at %v waits until %d, want %d to %d", w.job.at, chosenMs, e.endMs, w.latestMs)
			}
			e.endMs = chosenMs
		}
	}
	for _, name := range d.m.cases {
		d.coverage[name]++
	}
	d.m.randomWaits, d.m.cases = nil, nil
}

// stepCrashLoop has a worker take a job, save a checkpoint and die, several times. The broker may crash after a checkpoint.
func (d *lockstep) stepCrashLoop(x *client) {
	topic, pages := one(d.rnd, d.topics...), one(d.rnd, 1, 2, 1000)
	for range 2 + d.rnd.IntN(6) {
		d.registerIfEnded(x)
		had := len(d.receipts)
		if d.isLive(x.session) {
			d.pop(x, popRequest(x.session, topic, 1), false)
		}
		if len(d.receipts) == had {
			return
		}
		d.checkpoint(&protocol.CheckpointRequest{Session: x.session, Receipt: d.receipts[had].bytes, Data: fmt.Append(nil, d.rnd.IntN(pages))})
		if d.rnd.IntN(12) == 0 {
			d.stepCrash()
		}
		d.replaceWorker(x)
		if d.rnd.IntN(4) > 0 {
			d.retryNow(x.group, topic)
		}
	}
}

// retryNow ends the waits of a group's jobs in a topic, as an operator can.
func (d *lockstep) retryNow(group, topic string) {
	if d.m.groups[group].subs[topic] == nil { // a power loss has undone the subscription
		return
	}
	req := d.listOpen(protocol.ListOpenRequest{Page: protocol.ListDeadRequest{Group: group, Topic: topic, Max: 1000}, Retrying: true})
	if req.Change = protocol.RetryNow; len(req.Messages.Entries) > 0 {
		d.changeOpen(req)
		d.awaitIdle()
	}
}
