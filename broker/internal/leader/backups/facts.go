package backups

import (
	"maps"
	"slices"
	"time"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/internal/state/sites"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

const (
	// factBytes bounds the record of one key.
	factBytes = 192
	// marginSegments is the room that must stay free while segments wait for a standby, because deleting them takes
	// time.
	marginSegments = 4
)

// facts returns a copy of the facts. It needs the lock.
func (sb *Standbys) facts() sites.Facts {
	keys := map[string]sites.Value{}
	for _, x := range sb.State.Leases.OwnLimits(sb.State.Sessions.SitesGroup()) {
		keys[x.Key] = sites.Value{High: x.Running, Low: x.PerSecond}
	}
	return sites.Decode(keys)
}

// changeFacts appends the records for what change does to the facts, if it does anything. It needs the lock.
func (sb *Standbys) changeFacts(disk journal.DiskClass, change func(*sites.Facts)) error {
	f := sb.facts()
	before := f.Encode()
	change(&f)
	after := f.Encode()
	var records []codec.KeyLimit
	for _, key := range slices.Sorted(maps.Keys(before)) {
		if _, stays := after[key]; !stays {
			records = append(records, codec.KeyLimit{Op: codec.OpDelete, Key: []byte(key)})
		}
	}
	for _, key := range slices.Sorted(maps.Keys(after)) {
		if old, known := before[key]; !known || old != after[key] {
			records = append(records, codec.KeyLimit{Op: codec.OpUpdate, Running: after[key].High, PerSecond: after[key].Low, Key: []byte(key)})
		}
	}
	if len(records) == 0 {
		return nil
	}
	var create codec.StateRecord
	group := sb.State.Sessions.SitesGroup()
	if group == 0 {
		group = sb.State.Sessions.NextGroupID()
		rules := protocol.GroupRules{}.WithDefaults()
		create = heartbeat.GroupRecord(codec.OpCreate, group, sites.Group, &rules, 0)
	}
	need := journal.Need{
		Bytes: node.SmallRecordBytes + len(records)*factBytes, Disk: disk, What: "the state of a standby",
	}
	_, err := sb.Tx.Write(need, func(tx *journal.Tx) {
		if create != nil {
			tx.Append(create)
		}
		for i := range records {
			records[i].Group = group
			tx.Append(&records[i])
		}
	})
	return err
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
	f := sb.facts()
	moved := f.Final != 0 && f.Place == sb.place && (sb.Options.Quorum != nil || sb.hasMark)
	err := sb.changeFacts(journal.ForSettling, func(f *sites.Facts) {
		if !moved {
			f.Final, f.Told = 0, nil
		}
		switch {
		case sb.Origin == sites.Promoted:
			f.Standbys = nil
		case sb.Origin == sites.Replaced && f.Site != 0:
			f.Site, f.Standbys = sb.State.Epoch, nil // the epoch exceeds all that the log has had, and thus the old number
		case sb.Origin == sites.Restored: // the backup may be older than the site that clients know
			f.Site, f.Standbys = 0, nil
		}
	})
	if err != nil {
		sb.Later(func() { sb.Logger.Warn("cannot store the number of this site", "error", err) })
	} else {
		sb.Site.Store(sb.facts().Site)
	}
	if moved {
		sb.setHandedOver(true)
		sb.setMoved(f.Final)
	}
	return len(f.Standbys) > 0
}

// remember stores how far a standby has come, and numbers the site when its first standby appears. It takes the lock.
func (sb *Standbys) remember(r *protocol.FollowLogRequest) {
	// After a crash, the standby names the last record that it has flushed, which may end the previous segment.
	needed := r.Stored - min(r.Stored, mmaplog.FirstPosition+1)
	progress := sites.Progress{SeenMinute: sb.nowMinute(), Segment: uint32(needed / sb.Journal.SegmentBytes())}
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
		if f.Site == 0 {
			f.Site = sb.State.Epoch
		}
		site = f.Site
	})
	if err == nil {
		sb.Site.Store(site)
	}
}

func (sb *Standbys) nowMinute() uint32 { return uint32(sb.DelayNowMs() / time.Minute.Milliseconds()) }

// isAwaited reports whether a standby was seen lately, and can still continue its copy.
func (sb *Standbys) isAwaited(p sites.Progress) bool {
	silence := time.Duration(int64(sb.nowMinute())-int64(p.SeenMinute)) * time.Minute
	return silence <= reportLifetime && (uint64(p.Segment)+2)*sb.Journal.SegmentBytes() > sb.Log.First()
}

// Lack is retention.Options.StandbyLacks. The log that waits for a standby may take half of the room that sends have.
func (sb *Standbys) Lack(end uint64) (lacks bool) {
	sb.Hold(func(*journal.Tx) {
		for _, p := range sb.facts().Standbys {
			lacks = lacks || sb.isAwaited(p) && uint64(p.Segment)*sb.Journal.SegmentBytes() < end
		}
	})
	if !lacks {
		return false
	}
	spare := sb.SpareBytes()
	if q := sb.Options.Quorum; q != nil {
		spare = min(spare, q.Peers().SpareBytes)
	}
	appended := sb.Log.Appended()
	return spare > int64(appended-min(end, appended)+marginSegments*sb.Journal.SegmentBytes())
}
