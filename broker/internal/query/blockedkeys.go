package query

import (
	"cmp"
	"slices"
	"time"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/keytable"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// blockedPage builds one answer to LIST_BLOCKED_KEYS, on a worker. The state changes between its holds of the lock, so
// the answer is no snapshot.
type blockedPage struct {
	qs     *Queries
	r      *protocol.ListBlockedKeysRequest
	group  uint32
	reader *pageReader
	keys   []keytable.BlockedKey
	answer protocol.ListBlockedKeysAnswer

	knowsBudgets bool // the client knows the cause BlockedByBudget
}

// listBlockedKeys answers with a page of the keys that have blocked jobs, and with the job that blocks each.
func (qs *Queries) listBlockedKeys(o *request.Request, r *protocol.ListBlockedKeysRequest) {
	g, ok := qs.Group(o, r.Group)
	if !ok {
		return
	}
	p := &blockedPage{qs: qs, r: r, group: g.ID, reader: qs.pageReader(o, &protocol.ListDeadRequest{})}
	p.knowsBudgets = o.Version >= 3
	o.Lookup(&qs.FindWorkers, func() (protocol.Body, error) {
		p.collect()
		blocking := p.findBlockingJobs()
		for _, key := range p.keys {
			p.addRow(key, blocking[key.Hash])
		}
		return &p.answer, nil
	})
}

// scanInSlices calls scan under the lock until it returns 0, and lets other requests go first in between.
func (qs *Queries) scanInSlices(from uint32, scan func(from uint32) (next uint32)) {
	var rest node.Rest
	for from != 0 && qs.Ctx.Err() == nil {
		held := func() time.Duration {
			qs.Lock()
			defer qs.Unlock()
			began := time.Now()
			from = scan(from)
			return time.Since(began)
		}()
		if from != 0 {
			rest.Take(held, qs.Sleep)
		}
	}
}

// collect gathers the keys of the page. It takes the lock.
func (p *blockedPage) collect() {
	size := int(p.r.Max)
	p.qs.scanInSlices(max(p.r.From, 1), func(from uint32) (next uint32) {
		leases := p.qs.State.Leases
		if p.r.Key != "" {
			if key, ok := leases.Keys.BlockedKeyOf(p.group, codec.TagHash(p.r.Key)); ok {
				p.keys = append(p.keys, key)
			}
			return 0
		}
		numBefore := len(p.keys)
		next = leases.Keys.EachBlockedKey(p.group, from, deadSlice, func(key keytable.BlockedKey) bool {
			p.keys = append(p.keys, key)
			return p.r.Largest || len(p.keys) < size
		})
		if p.r.Largest {
			p.answer.Total += uint32(len(p.keys) - numBefore)
			slices.SortStableFunc(p.keys, func(a, b keytable.BlockedKey) int { return cmp.Compare(b.Blocked, a.Blocked) })
			p.keys = p.keys[:min(len(p.keys), size)]
		} else if len(p.keys) == size {
			p.answer.Next, next = next, 0
		}
		return next
	})
}

// findBlockingJobs returns the job that has blocked each key of the page for longest, by the key's hash. The job is zero
// if there is none. It takes the lock.
func (p *blockedPage) findBlockingJobs() map[uint64]lease.BlockingJob {
	found := make(map[uint64]lease.BlockingJob, len(p.keys))
	for _, key := range p.keys {
		if key.Cause != protocol.BlockedByPause { // the key stays blocked when its jobs end
			found[key.Hash] = lease.BlockingJob{}
		}
	}
	if len(found) == 0 {
		return nil
	}
	p.qs.scanInSlices(1, func(from uint32) uint32 {
		return p.qs.State.Leases.EachBlockingJob(p.group, from, deadSlice, func(job lease.BlockingJob) {
			if other, wanted := found[job.Hash]; wanted && (other.Cause == 0 || job.SinceMs < other.SinceMs) {
				found[job.Hash] = job
			}
		})
	})
	return found
}

// addRow reads the name of a key and the job that blocks it from the log. It takes the lock.
func (p *blockedPage) addRow(key keytable.BlockedKey, blocking lease.BlockingJob) {
	row := protocol.BlockedKey{Blocked: key.Blocked, Leased: key.Leased, Cause: cmp.Or(blocking.Cause, key.Cause)}
	if row.Cause == protocol.BlockedByBudget && !p.knowsBudgets {
		row.Cause = protocol.BlockedByRate
	}
	if row.Cause == protocol.BlockedByReady {
		blocking.KeyJob = key.Next
	}
	next, ok := p.locate(key.Next)
	if !ok {
		return
	}
	switch {
	case !request.MaySee(p.reader.user, protocol.NamesOfTopics, next.Topic):
		if p.r.Key != "" { // the row would confirm a guessed key
			return
		}
		row.Key = request.HiddenText
	case p.r.Key != "":
		row.Key = p.r.Key
	default:
		row.Key = p.qs.orderKeyOf(next.Name, next.Entry)
	}
	if job, ok := p.locate(blocking.KeyJob); ok {
		if letter, ok, err := p.reader.read(&job.MessageRow); ok && err == nil {
			row.MessageID, row.Attempts, row.LeftMs = letter.MessageID, letter.Attempts, job.leftMs
			row.Tag, row.Error = job.Tag, cmp.Or(letter.Error, job.reason)
		}
	}
	p.answer.Rows = append(p.answer.Rows, row)
}

// locate returns the row by which a job can be read. ok is false if its subscription is gone. It takes the lock.
func (p *blockedPage) locate(job keytable.KeyJob) (x openRow, ok bool) {
	qs := p.qs
	qs.Lock()
	defer qs.Unlock()
	slot, ok := qs.State.Leases.Subs.SlotOf(job.Sub)
	if !ok || int(job.Queue) >= qs.State.Leases.Queues(slot) {
		return x, false
	}
	sub, look := qs.State.Leases.At(slot), qs.State.Leases.Look(slot, job.Queue, job.Offset)
	return qs.openRowOf(&sub, job.Queue, job.Offset, &look, qs.NowMs(), true), true
}
