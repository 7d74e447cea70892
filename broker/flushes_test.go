package broker

import (
	"io/fs"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

func TestAJobTakesTwoFlushes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, func(o *Options) { o.Fsync = mmaplog.SyncAlways })
		c := r.dial()
		s := c.register("g", "a")
		job := func(takes time.Duration) (flushes int64) {
			before := r.e.Log().Stats().Flushes
			c.sendBodies("jobs", "x")
			p := c.pop(popRequest(s.Session, "jobs", 1))
			time.Sleep(takes)
			if log := r.e.Log(); takes > 20*time.Millisecond && log.Synced() < log.Appended() {
				t.Errorf("the lease is not on the disk after %v", takes)
			}
			c.ack(s.Session, p.Rows[0].Receipt)
			return r.e.Log().Stats().Flushes - before
		}
		job(time.Second) // creates the topic and the subscription
		if long, short := job(21*time.Millisecond), job(time.Millisecond); long != 3 || short != 2 {
			t.Errorf("a short job took %d flushes, and a long one %d", short, long)
		}
	})
}

// stallFS is a file system whose writes wait while stall is held.
type stallFS struct {
	mmaplog.FS
	stall sync.RWMutex
}

type stallFile struct {
	mmaplog.File
	fs *stallFS
}

func (f *stallFS) OpenFile(name string, flag int, perm fs.FileMode) (mmaplog.File, error) {
	file, err := f.FS.OpenFile(name, flag, perm)
	if err != nil {
		return nil, err
	}
	return &stallFile{file, f}, nil
}

func (f *stallFile) WriteAt(b []byte, off int64) (int, error) {
	f.fs.stall.RLock()
	defer f.fs.stall.RUnlock()
	return f.File.WriteAt(b, off)
}

// The event loop yields to the writer for a lone send. It must not wait for it.
func TestHeartbeatPassesAStalledWrite(t *testing.T) {
	for _, policy := range []mmaplog.Policy{mmaplog.SyncAlways, mmaplog.SyncInterval} {
		disk := &stallFS{FS: unsyncedFS{mmaplog.OS}}
		r := newRig(t, func(o *Options) { o.FS, o.Fsync = disk, policy })
		c := r.dial()
		s := c.register("g", "a")
		c.sendBodies("jobs", "x")
		message, _ := new(codec.Message).Append(nil)
		disk.stall.Lock()
		send := c.start(protocol.OpSend, 0, &protocol.SendRequest{Topic: "jobs", Queue: protocol.AnyQueue, Messages: [][]byte{message}})
		beat := c.start(protocol.OpHeartbeat, 0, &protocol.HeartbeatRequest{Session: s.Session})
		_, sent := c.peekAnswer(send)
		a, alive := c.peekAnswer(beat)
		disk.stall.Unlock()
		if sent || !alive || a.Status != protocol.OK {
			t.Fatalf("%s: send answered: %v; heartbeat answered: %v", policy, sent, alive)
		}
		if a := c.wait(send); a.Status != protocol.OK {
			t.Errorf("%s: send: %s", policy, a.Status)
		}
	}
}
