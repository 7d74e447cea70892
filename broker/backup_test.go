package broker

import (
	"math"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/internal/storage/retention"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/protocol"
)

// TestBackupKeepsLog that it has not read, for a minute after its last request.
func TestBackupKeepsLog(t *testing.T) {
	const segment = 64 << 10
	r := newRig(t, func(o *Options) { o.SegmentBytes = segment })
	c := r.dial()
	r.fill(c, "old", 4)
	r.cover()
	r.clock.add(retention.DefaultAge + time.Hour)
	r.calm()
	b := c.beginBackup()
	read := func(position uint64) (protocol.Status, string) {
		status, why := c.refusal(protocol.OpReadBackup, &protocol.ReadBackupRequest{Backup: b.Backup, Position: position, Length: 100})
		return status, why.Message
	}
	first := func(want uint64, when string) {
		t.Helper()
		if got := r.e.Log().First() / segment; got != want {
			t.Fatalf("%s the log begins with segment %d, want %d", when, got, want)
		}
	}
	r.pass(30 * time.Second)
	first(0, "while nothing is read")
	if status, why := read(segment); status != protocol.OK {
		t.Fatal(status, why)
	}
	r.pass(30 * time.Second)
	first(1, "while the second segment is read")
	if status, why := read(0); status != protocol.Unreadable {
		t.Errorf("a segment that was given up: %s %s", status, why)
	}
	if status, why := read(b.Position - 50); status != protocol.Unreadable || !strings.Contains(why, "beyond the backup") {
		t.Errorf("what is newer than the backup: %s %s", status, why)
	}
	r.pass(time.Minute)
	r.pass(30 * time.Second)
	if r.e.Log().First() < 2*segment {
		t.Error("a client that is gone keeps the log")
	}
	if status, why := read(2 * segment); status != protocol.Unreadable || !strings.Contains(why, "has ended") {
		t.Errorf("after a minute: %s %s", status, why)
	}
}

func TestFewBackupsAtATime(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.sendBodies("t", "x")
	var last protocol.BeginBackupAnswer
	for range maxBackups {
		last = c.beginBackup()
	}
	if status, why := c.refusal(protocol.OpBeginBackup, &protocol.BeginBackupRequest{}); status != protocol.LimitExceeded {
		t.Errorf("one more: %s %s", status, why.Message)
	}
	for range 2 { // the second time it has ended
		c.ok(protocol.OpEndBackup, 0, &protocol.EndBackupRequest{Backup: last.Backup}, nil)
	}
	if next := c.beginBackup(); next.Backup == last.Backup {
		t.Error("a number is given out twice")
	}
	var again protocol.BeginBackupAnswer
	c.ok(protocol.OpEndBackup, 0, &protocol.EndBackupRequest{Backup: last.Backup + 1}, nil)
	c.ok(protocol.OpBeginBackup, 0, &protocol.BeginBackupRequest{LastPosition: last.LastPosition, LastCRC: last.LastCRC}, &again)
	if !again.Continues {
		t.Error("the log is not taken for the one that it is")
	}
	c.ok(protocol.OpEndBackup, 0, &protocol.EndBackupRequest{Backup: again.Backup}, nil)
	c.ok(protocol.OpBeginBackup, 0, &protocol.BeginBackupRequest{LastPosition: last.LastPosition, LastCRC: last.LastCRC + 1}, &again)
	if again.Continues {
		t.Error("another log is taken for this one")
	}
}

func TestBackupIsDoneWhenComplete(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	for _, complete := range []bool{true, false} {
		c.makeBackup(complete)
	}
	c.beginBackup() // whose client dies
	r.pass(2 * backupIdle)
	var a protocol.ListActionsAnswer
	c.ok(protocol.OpListActions, 0, &protocol.ListActionsRequest{Max: 100}, &a)
	got := map[string]uint32{}
	for i := range a.Rows {
		got[a.Rows[i].Action+" "+a.Rows[i].Status.String()] += a.Rows[i].Requests
	}
	if got["backup begin OK"] != 3 || got["backup OK"] != 1 || got["backup INCOMPLETE"] != 2 {
		t.Errorf("the actions are %v", got)
	}
}

// TestTokensGrowInEveryYear: a backup that is restored hands out greater tokens than the broker did since, also when
// seconds since 1970 need more than 31 bits; and no clock, however wrong, keeps a broker from starting.
func TestTokensGrowInEveryYear(t *testing.T) {
	t.Parallel()
	for _, year := range []int{1970, 2026, 2032, 2033, 2038, 2039, 2099, 2600} {
		backup := testdir.New(t) // before the rig, so that it is removed after the engine has closed
		r := newRig(t, func(o *Options) { o.Clock.(*testClock).wall = time.Date(year, 5, 18, 3, 33, 0, 0, time.UTC) })
		token := func() uint64 {
			c := r.dial()
			s := c.register("g", "a").Session
			c.sendBodies("jobs", "x")
			r.commit()
			return c.pop(popRequest(s, "jobs", 1)).Rows[0].Token
		}
		first := token()
		r.commit()
		r.e.Abort()
		if err := os.CopyFS(backup, os.DirFS(r.o.Dir)); err != nil {
			t.Fatal(err)
		}
		r.clock.addWall(time.Minute)
		r.open()
		second := token()
		r.commit()
		r.e.Abort()
		r.clock.addWall(time.Minute)
		r.o.Dir = backup
		r.open()
		third := token()
		if second <= first || third <= first || year < 2100 && third <= second || third > math.MaxInt64 {
			t.Errorf("%d: tokens %x, %x, after the restore %x", year, first, second, third)
		}
	}
}

func (c *conn) makeBackup(complete bool) {
	c.ok(protocol.OpEndBackup, 0, &protocol.EndBackupRequest{Backup: c.beginBackup().Backup, Complete: complete}, nil)
}

func TestTheTimeOfTheLastCompleteBackupSurvivesARestart(t *testing.T) {
	r := newRig(t, nil)
	r.dial().makeBackup(true)
	want := protocol.Stat{Name: "backup_completed_at_ms", Value: wallMs(r.clock.Wall())}
	r.pass(time.Minute)
	r.dial().makeBackup(false)
	r.again(func(when string) {
		if !slices.Contains(r.e.Stats(), want) {
			t.Errorf("%s: the stats lack %v", when, want)
		}
	})
}
