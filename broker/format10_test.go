package broker

import (
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/history"
	"github.com/leasemq/leasemq/journal"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// writeResultCopy leaves a copy of a result, for a mixed directory. Retention writes one only when it deletes a segment
// early, which would also delete the records that the directory must keep.
func (r *rig) writeResultCopy(name string) {
	c := r.dial()
	id := c.sendBodies(name, "x")[0].MessageID
	s := c.register(name, "w").Session
	c.finishWith(s, c.pop(popRequest(s, name, 1)).Rows[0].Receipt, "the answer")
	r.commit()
	var position uint64
	r.e.node.Hold(func(tx *journal.Tx) {
		subs := tx.State.Leases.SubsOf(tx.State.Leases.TopicOfResult(id, 0))
		kept, _ := tx.State.Leases.ResultOf(subs[0], id, 0)
		position = kept.Position
	})
	record, err := (&history.Reader{Log: r.e.Log()}).Result(position)
	if err != nil {
		r.t.Fatal(err)
	}
	r.e.node.Hold(func(tx *journal.Tx) {
		_, err = tx.Write(journal.Need{Bytes: 4096}, func(tx *journal.Tx) { tx.Append(&record) })
	})
	if err != nil {
		r.t.Fatal(err)
	}
}

// writeLateWithoutDelivery leaves a job that has missed its start deadline before any pop reached it.
func (r *rig) writeLateWithoutDelivery(name string) {
	c := r.dial()
	c.sendBodies(name, "binds the group")
	r.commit()
	c.drainAll(c.register(name, "w").Session, name)
	deadline := []codec.Property{{Name: codec.PropertyStartWithin, Value: "100"}}
	id := c.send(name, codec.Message{Properties: deadline})[0].MessageID
	r.advance(200 * time.Millisecond)
	c.find(&protocol.FindMessageRequest{MessageID: id})
}

// wantChangedRecordsOfVersion10 fails if a directory lacks one of the older record types in its form of format 10.
func wantChangedRecordsOfVersion10(t *testing.T, dir string) {
	log, err := mmaplog.OpenReader(nil, dir)
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	found := map[codec.Type]bool{}
	if _, err := log.Scan(0, func(rec mmaplog.Record) error {
		found[rec.Header.Type] = found[rec.Header.Type] || recordVersion(t, rec) == 10
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	for _, kind := range []codec.Type{codec.TypeUser, codec.TypeTooLate} {
		if !found[kind] {
			t.Errorf("the directory has no record of type %d that needs format 10", kind)
		}
	}
}

func TestMixedDirectoryOfVersion10(t *testing.T) {
	const archive = "version10.tar.gz"
	dir := t.TempDir()
	unpack(t, archive, dir)
	wantAllRecordsOf(t, dir, 10)
	wantChangedRecordsOfVersion10(t, dir)
	checkMixed(t, archive, 10)
	if newest := checkFormats(t, dir); newest != 10 {
		t.Errorf("the newest record has format version %d", newest)
	}
}
