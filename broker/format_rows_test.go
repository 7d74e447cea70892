package broker

import (
	"encoding/hex"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/protocol"
)

// Only the tombstone tells that the job was acked with its second receipt, and not with its first.
func TestTombstoneOfVersion1AnswersBothReceipts(t *testing.T) {
	t.Parallel()
	const (
		session = 7722839106492825601
		job     = "010000000100000002000000000001000100000040092d6b000000000000000040092d6b00000000a803000000000000"
		first   = job + "0100000040092d6b000000000000000093b07634475a8a54bbfdecc77939fa83"
		second  = job + "0200000040092d6bd00700000000000026bf7066107f578e3413fd834eca1af7"
	)
	r := newRig(t, func(o *Options) {
		unpack(t, "version1-tombstone.tar.gz", o.Dir)
		wantRows(t, o.Dir, codec.RowMemory, codec.RowLate, codec.RowFireMark)
		o.Clock.(*testClock).wall = christmas.Add(time.Minute)
	})
	r.again(func(when string) {
		for text, want := range map[string]protocol.Status{first: protocol.AlreadySettled, second: protocol.OK} {
			receipt, err := hex.DecodeString(text)
			if err != nil {
				t.Fatal(err)
			}
			if got := r.dial().ack(session, receipt)[0]; got.Status != want {
				t.Errorf("%s, an ack gives %+v, want %s", when, got, want)
			}
		}
	})
}

func TestArchivesOfJobsHaveTheRowsOfFiredJobsAndUsers(t *testing.T) {
	t.Parallel()
	for _, version := range []string{"6", "7", "9", "13"} {
		t.Run("version "+version, func(t *testing.T) {
			dir := testdir.New(t)
			unpack(t, "version"+version+"-jobs.tar.gz", dir)
			wantRows(t, dir, codec.RowLate, codec.RowFireMark, codec.RowUser, codec.RowSessionOwner, codec.RowUniqueKey)
		})
	}
}
