package broker

import (
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// writeRecordsOfVersion7 makes the broker write the record types that format version 7 adds.
func (r *rig) writeRecordsOfVersion7(prefix string) {
	c := r.dial()
	// lease has a new group take the first of two messages with one order key, from a topic of the same name.
	lease := func(name string, rules protocol.GroupRules) (session uint64, receipt []byte) {
		session = c.limited(name, rules)
		c.send(name, codec.Message{OrderKey: "a", Body: []byte("a1")}, codec.Message{OrderKey: "a", Body: []byte("a2")})
		r.commit()
		return session, c.pop(popRequest(session, name, 1)).Rows[0].Receipt
	}

	lease(prefix+"abandoned", protocol.GroupRules{InvisibleMs: 7000})
	r.advance(8 * time.Second)

	r.writeUniqueJobs(prefix + "unique")

	name := prefix + "revoked"
	lease(name, protocol.GroupRules{Ordered: true, InvisibleMs: 3_600_000})
	c.ok(protocol.OpResetGroup, 0, &protocol.ResetGroupRequest{Group: name, Topic: name}, nil)

	s, receipt := lease(prefix+"refunded", protocol.GroupRules{MaxKeyRate: 1})
	c.change(s, protocol.ChangeEntry{Receipt: receipt, Ordinal: 1, Cause: protocol.CauseUnseen})

	s, receipt = lease(prefix+"rated", protocol.GroupRules{MaxRate: 30, RatePerMs: 60_000})
	c.change(s, protocol.ChangeEntry{Receipt: receipt, Ordinal: 1, Cause: protocol.CauseUnseen})
	c.ok(protocol.OpPutTopic, 0, withPriorities(prefix+"rated", false, 0), nil)
	c.send(prefix+"rated", prioritized("high", "urgent"))

	name = prefix + "cancelled" // for the row ENDINGS
	lease(name, protocol.GroupRules{})
	c.ok(protocol.OpCancel, 0, &protocol.CancelRequest{MessageID: c.sendBodies(name, "x")[0].MessageID}, nil)

	name = prefix + "limited-later"
	s, _ = lease(name, protocol.GroupRules{})
	c.ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: name, Rules: protocol.GroupRules{MaxPerKey: 1}}, nil)
	c.pop(popRequest(s, name, 1))
	r.writeRetryNowRecord(prefix + "retried")
	r.writeScheduleRecords(prefix + "scheduled")
}

func TestDirectoryOfVersion7(t *testing.T) {
	const archive = "version7.tar.gz"
	dir := t.TempDir()
	unpack(t, archive, dir)
	wantAllRecordsOf(t, dir, 7)
	checkMixed(t, archive, 7)
}

// wantAllRecordsOf fails if a data directory lacks a record type that a format version has added.
func wantAllRecordsOf(t *testing.T, dir string, version uint32) {
	log, err := mmaplog.OpenReader(nil, dir)
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	found := map[codec.Type]bool{}
	if _, err := log.Scan(0, func(rec mmaplog.Record) error { found[rec.Header.Type] = true; return nil }); err != nil {
		t.Fatal(err)
	}
	found[codec.TypeResult] = found[codec.TypeResult] || found[codec.TypeTimedResult] // its successor
	for kind := range codec.Type(256) {
		if empty := codec.NewStateRecord(kind); empty != nil && !found[kind] && kind != codec.TypeFormat && // of clusters
			recordVersion(t, mmaplog.Record{Header: codec.Header{Type: kind}, Payload: empty.Append(nil)}) == version {
			t.Errorf("the directory has no record of type %d (%T)", kind, empty)
		}
	}
}
