package backups

import (
	"bytes"
	"cmp"
	"maps"
	"time"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/sites"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

const (
	// marginSegments is the room that must stay free while segments wait for a standby, because deleting them takes
	// time.
	marginSegments = 4
	whatFacts      = "the state of a standby"
)

// currentFacts returns a copy of the facts. It takes the lock.
func (sb *Standbys) currentFacts() (f sites.Facts) {
	sb.Hold(func(*journal.Tx) { f = sb.State.Site() })
	return f
}

// changeFacts appends the records for what change does to the facts, if it does anything. It needs the lock.
func (sb *Standbys) changeFacts(disk journal.DiskClass, change func(*sites.Facts)) error {
	f := sb.State.Site()
	before := recordsOf(&f)
	change(&f)
	var changed []codec.StateRecord
	need := journal.Need{Disk: disk, What: whatFacts}
	for i, record := range recordsOf(&f) {
		if payload := record.Append(nil); !bytes.Equal(payload, before[i].Append(nil)) {
			changed = append(changed, record)
			need.Bytes += node.SmallRecordBytes + len(payload)
		}
	}
	if len(changed) == 0 {
		return nil
	}
	_, err := sb.Tx.Write(need, func(tx *journal.Tx) {
		for _, record := range changed {
			tx.Append(record)
		}
	})
	return err
}

// recordsOf returns the records that store f. SITE is the last, so that no crash leaves a stopped site without the reason.
func recordsOf(f *sites.Facts) []codec.StateRecord {
	return []codec.StateRecord{f.OthersRecord(), f.Record()}
}

// storeFacts takes the lock, calls changeFacts, and waits until the facts are durable. No full disk prevents a move.
func (sb *Standbys) storeFacts(change func(*sites.Facts)) (err error) {
	var end uint64
	sb.Hold(func(*journal.Tx) {
		err = sb.changeFacts(journal.ForSettling, change)
		end = sb.Log.Appended()
	})
	if err == nil && sb.Journal.Await(sb.Ctx, end) != nil {
		return node.ErrStopping
	}
	return err
}

// TakeOver puts the facts into force when the node begins to lead, and reports whether they name a standby. It needs
// the lock.
func (sb *Standbys) TakeOver() (hasStandbys bool) {
	err := sb.changeFacts(journal.ForSettling, func(f *sites.Facts) {
		switch epoch, isPromoted := sites.ParsePromotion(sb.Origin); {
		case isPromoted:
			f.Renumber(cmp.Or(epoch, sb.State.Epoch))
			f.Resume(sb.Lease.Now())
			f.Standbys = nil
			if sb.Origin == sites.NewIdentity {
				f.Earlier = nil
			}
		case sb.Origin == sites.Restored:
			f.Standbys = nil
		}
	})
	if err != nil {
		sb.Later(func() { sb.Logger.Warn("cannot store the number of this site", "error", err) })
	}
	f := sb.State.Site()
	for id, p := range f.Standbys {
		if sb.isAwaited(p) {
			sb.expect(id, sb.silenceOf(p), uint64(p.Segment)*sb.Journal.SegmentBytes())
		}
	}
	sb.enforce(f)
	return len(f.Standbys) > 0
}

// remember stores how far a standby has come, and numbers the site when its first standby appears. It takes the lock.
func (sb *Standbys) remember(r *protocol.FollowLogRequest) {
	// After a crash, the standby names the last record that it has flushed, which may end the previous segment.
	needed := r.Stored - min(r.Stored, mmaplog.FirstPosition+1)
	progress := sites.Progress{SeenMinute: sb.nowMinute(), Segment: uint32(needed / sb.Journal.SegmentBytes())}
	sb.HasStandbyUntil.Store(int64(sb.Clock.Mono() + reportLifetime))
	sb.Hold(func(*journal.Tx) {
		_ = sb.changeFacts(journal.ForState, func(f *sites.Facts) { // the next request tries again
			maps.DeleteFunc(f.Standbys, func(_ uint64, p sites.Progress) bool { return !sb.isAwaited(p) })
			if _, known := f.Standbys[r.Standby]; known || len(f.Standbys) < maxReports {
				f.Standbys[r.Standby] = progress
			}
		})
	})
	if sb.Site.Load() != 0 {
		return
	}
	var site uint32
	err := sb.storeFacts(func(f *sites.Facts) {
		f.Number = max(f.Number, sites.FirstNumber)
		site = f.Number
	})
	if err == nil {
		sb.Site.Store(site)
	}
}

func (sb *Standbys) nowMinute() uint32 { return uint32(sb.DelayNowMs() / time.Minute.Milliseconds()) }

func (sb *Standbys) silenceOf(p sites.Progress) time.Duration {
	return time.Duration(max(int64(sb.nowMinute())-int64(p.SeenMinute), 0)) * time.Minute
}

// isAwaited reports whether a standby was seen lately, and can still continue its copy.
func (sb *Standbys) isAwaited(p sites.Progress) bool {
	return sb.silenceOf(p) <= reportLifetime && (uint64(p.Segment)+2)*sb.Journal.SegmentBytes() > sb.Log.First()
}

// Lack is retention.Options.StandbyLacks. The log that waits for a standby may take half of the room that sends have.
func (sb *Standbys) Lack(end uint64) (lacks bool) {
	sb.Hold(func(*journal.Tx) {
		for _, p := range sb.State.Site().Standbys {
			lacks = lacks || sb.isAwaited(p) && uint64(p.Segment)*sb.Journal.SegmentBytes() < end
		}
	})
	if !lacks {
		sb.saidWaiting.Store(false)
		return false
	}
	spare := sb.SpareBytes()
	if q := sb.Options.Quorum; q != nil {
		spare = min(spare, q.Peers().SpareBytes)
	}
	appended := sb.Log.Appended()
	lacks = spare > int64(appended-min(end, appended)+marginSegments*sb.Journal.SegmentBytes())
	if s := sb.summarize(); lacks && s.current < s.known && !sb.saidWaiting.Swap(true) {
		sb.Logger.Warn("deleted messages keep their disk space until an absent standby has copied them, for an hour at most")
	}
	return lacks
}
