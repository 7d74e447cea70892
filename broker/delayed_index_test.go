package broker

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/testing/logtest"
	"github.com/leasemq/leasemq/internal/testing/testwait"
	"github.com/leasemq/leasemq/mmaplog"
)

// TestDelayedMessagesOutliveTheirIndex: the directory of the index is lost, before and after snapshots; everything pending is delivered.
func TestDelayedMessagesOutliveTheirIndex(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.send("jobs", after(time.Second, "a"), after(time.Hour, "b"), after(2*time.Hour, "c"))
	for range 2 {
		r.commit()
		r.e.Abort()
		if err := os.RemoveAll(filepath.Join(r.o.Dir, "delay")); err != nil {
			t.Fatal(err)
		}
		r.open()
		r.commit()
		r.take()
		c = r.dial()
		c.send("jobs", after(3*time.Hour, "d"))
	}
	r.advance(2 * time.Second)
	r.want(c.bodies("jobs"), "a")
	r.clock.addMono(4 * time.Hour)
	r.advance(time.Second)
	r.want(c.bodies("jobs"), "b", "c", "d", "d")
}

// TestAnIndexBuiltAnewIsBuiltAgainAfterAKill: the index is lost or damaged, and the broker is killed, twice, before the one that was built anew is on the disk.
func TestAnIndexBuiltAnewIsBuiltAgainAfterAKill(t *testing.T) {
	for what, harm := range map[string]func(dir string) error{
		"lost":    os.RemoveAll,
		"damaged": func(dir string) error { return os.WriteFile(filepath.Join(dir, "manifest"), []byte("nonsense"), 0o600) },
	} {
		t.Run(what, func(t *testing.T) {
			r := newRig(t, nil)
			c := r.dial()
			c.send("jobs", after(time.Second, "a"), after(time.Hour, "b"))
			r.commit()
			r.take()
			r.e.Abort()
			if err := harm(filepath.Join(r.o.Dir, "delay")); err != nil {
				t.Fatal(err)
			}
			for range 2 {
				r.open()
				r.e.Abort()
			}
			r.open()
			r.commit()
			c = r.dial()
			r.advance(2 * time.Second)
			r.want(c.bodies("jobs"), "a")
			r.clock.addMono(4 * time.Hour)
			r.advance(time.Second)
			r.want(c.bodies("jobs"), "b")
		})
	}
}

// TestQueueIndexOfDelayedMessagesIsRebuilt: the files of the queue index are lost; offsets, order and bodies are as they were.
func TestQueueIndexOfDelayedMessagesIsRebuilt(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	var want []string
	for i := range 50 {
		m := after(time.Duration(50-i)*time.Second, fmt.Sprint("later ", 49-i))
		m.Key = "one"
		c.send("jobs", m)
	}
	for i := range 50 {
		r.advance(time.Second)
		m := codec.Message{Key: "one", Body: fmt.Append(nil, "now ", i)}
		want = append(want, fmt.Sprint("later ", i), fmt.Sprint("now ", i))
		c.send("jobs", m)
		if i == 20 {
			r.commit()
			r.take()
		}
	}
	r.commit()
	r.e.Abort()
	if err := os.RemoveAll(filepath.Join(r.o.Dir, "queues")); err != nil {
		t.Fatal(err)
	}
	r.open()
	c = r.dial()
	r.want(c.bodies("jobs"), want...)
}

// TestAMisplacedIndexEntryOfADelayedMessageIsFoundOut: a DELAYED record does not know its offset, the entry says whether it is in its place.
func TestAMisplacedIndexEntryOfADelayedMessageIsFoundOut(t *testing.T) {
	r := newRig(t, func(o *Options) { o.IO = mmaplog.IOStaged })
	c := r.dial()
	for i := range 2 {
		m := after(time.Second, fmt.Sprint(i))
		m.Key = "one"
		c.send("jobs", m)
	}
	r.advance(time.Second)
	r.commit()
	res := c.send("jobs", codec.Message{Key: "one"})[0]
	if err := r.e.Close(); err != nil {
		t.Fatal(err)
	}
	files, err := filepath.Glob(filepath.Join(r.o.Dir, "queues", "*", "*", "*"))
	if err != nil || len(files) == 0 {
		files, _ = filepath.Glob(filepath.Join(r.o.Dir, "queues", "*", "*"))
	}
	swapped := 0
	for _, f := range files {
		b, err := os.ReadFile(f)
		if err != nil || len(b) < 96 || strings.Count(string(b[:96]), "\x00") == 96 {
			continue
		}
		first := string(b[:32])
		copy(b[:32], b[32:64])
		copy(b[32:64], first)
		if err := os.WriteFile(f, b, 0o644); err != nil {
			t.Fatal(err)
		}
		swapped++
	}
	if swapped != 1 {
		t.Fatalf("%d files of %v have entries", swapped, files)
	}
	r.open()
	c = r.dial()
	s := c.register("g", "a").Session
	// The first pop finds the wrong entries. If their repair ends while it still reads, it also gets their messages.
	var got []string
	first := c.pop(popRequest(s, "jobs", 10))
	for i := range first.Rows {
		got = append(got, c.bodyOf(&first, i))
	}
	if len(got) > 0 {
		c.ack(s, receipts(&first)...)
	}
	r.e.node.Mender.Wait()
	r.advance(misplacedWaitMs * time.Millisecond)
	r.commit()
	got = append(got, c.bodies("jobs")...)
	slices.Sort(got)
	if res.Offset != 2 || !slices.Equal(got, []string{"", "0", "1"}) {
		t.Fatalf("the last message has the offset %d, and the pops got %q", res.Offset, got)
	}
	if c.stat("index_entries_mended") == 0 {
		t.Fatal("nothing was mended")
	}
}

// TestAnIndexThatKnowsMoreThanTheLog: a power cut takes a record of which a file of the index knows already. The message that comes next is another one, and
// is not taken for it.
func TestAnIndexThatKnowsMoreThanTheLog(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.sendBodies("jobs", "first")
	r.commit()
	end := r.e.Log().Appended()
	c.send("jobs", after(10*time.Second, "lost"))
	r.commit()
	if err := r.e.node.Delays.Index.Sync(t.Context()); err != nil {
		t.Fatal(err)
	}
	r.e.Abort()
	r.cut(end)
	r.open()
	c = r.dial()
	c.send("jobs", after(time.Hour, "kept"))
	r.advance(20 * time.Second)
	r.want(c.bodies("jobs"), "first")
	r.clock.addMono(time.Hour)
	r.advance(time.Second)
	r.want(c.bodies("jobs"), "kept")
}

// TestAFireThatAPowerCutTookIsMadeAgain: the index forgets a message when its FIRE is durable, not before, whatever of its own files is.
func TestAFireThatAPowerCutTookIsMadeAgain(t *testing.T) {
	r := newRig(t, func(o *Options) { o.Fsync, o.FsyncInterval = mmaplog.SyncInterval, time.Hour })
	c := r.dial()
	c.send("jobs", after(10*time.Second, "a"))
	r.commit()
	r.take()
	end := r.e.Log().Appended()
	r.advance(11 * time.Second)
	r.want(c.bodies("jobs"), "a")
	c.send("jobs", after(time.Hour, "b")) // so that what is in memory is written anew
	r.advance(time.Second)                // the loop has looked at what is durable since
	if err := r.e.node.Delays.Index.Sync(t.Context()); err != nil {
		t.Fatal(err)
	}
	r.e.Abort()
	r.cut(end)
	r.open()
	c = r.dial()
	r.advance(time.Second)
	r.want(c.bodies("jobs"), "a")
}

// TestAnIndexOfAnotherPastIsBuiltAnew: the log goes back to what it was, from a backup or by a repair, and the index does not. What it has forgotten meanwhile is pending
// again, and is delivered.
func TestAnIndexOfAnotherPastIsBuiltAnew(t *testing.T) {
	for what, snapshots := range map[string]bool{"with its snapshots": true, "the log only": false} {
		t.Run(what, func(t *testing.T) {
			r := newRig(t, nil)
			c := r.dial()
			c.send("jobs", after(time.Hour, "precious"))
			r.commit()
			if snapshots {
				r.take()
			}
			r.e.Abort()
			backup := t.TempDir()
			parts := []string{"log", "snapshots"}
			for _, part := range parts {
				copyDir(t, filepath.Join(r.o.Dir, part), filepath.Join(backup, part))
			}

			// Given a message that was delivered and that the index has forgotten,
			r.open()
			c = r.dial()
			r.clock.addMono(time.Hour)
			r.advance(time.Second)
			r.want(c.bodies("jobs"), "precious")
			r.commit()
			r.advance(time.Second)
			if err := r.e.Close(); err != nil {
				t.Fatal(err)
			}

			// when the log of before comes back,
			for _, part := range parts {
				if err := os.RemoveAll(filepath.Join(r.o.Dir, part)); err != nil {
					t.Fatal(err)
				}
				copyDir(t, filepath.Join(backup, part), filepath.Join(r.o.Dir, part))
			}
			r.open()

			// then it is delivered.
			c = r.dial()
			r.clock.addMono(3 * time.Hour)
			r.advance(time.Second)
			r.want(c.bodies("jobs"), "precious")
		})
	}
}

// TestDamageIsNotForgottenByAStop: a block of the index turned out to be damaged, and the broker stopped before it had read the log for it.
func TestDamageIsNotForgottenByAStop(t *testing.T) {
	// Given 200 messages in a file of the index, of which one block is damaged,
	r := newRig(t, nil)
	c := r.dial()
	var want []string
	for i := range 200 {
		body := fmt.Sprintf("%03d", i)
		c.send("jobs", after(time.Hour+time.Duration(i)*time.Second, body))
		want = append(want, body)
	}
	r.commit()
	if err := r.e.Close(); err != nil {
		t.Fatal(err)
	}
	runs, err := filepath.Glob(filepath.Join(r.o.Dir, "delay", "*.run"))
	if err != nil || len(runs) != 1 {
		t.Fatalf("%v, %v", runs, err)
	}
	flip(t, runs[0], 2*4096+100)

	// when it is found out, others are delivered, and the broker stops in order,
	r.open()
	c = r.dial()
	r.clock.addMono(time.Hour + 100*time.Second)
	r.advance(time.Second)
	r.commit()
	r.advance(time.Second)
	got := c.bodies("jobs")
	if len(got) == 0 || r.e.node.Delays.Index.Missing() == nil {
		t.Fatalf("%d messages came, missing: %v", len(got), r.e.node.Delays.Index.Missing())
	}
	if err := r.e.Close(); err != nil {
		t.Fatal(err)
	}

	// then the next one delivers them all.
	r.open()
	c = r.dial()
	r.clock.addMono(3 * time.Hour)
	r.advance(time.Second)
	got = append(got, c.bodies("jobs")...)
	slices.Sort(got)
	r.want(got, want...)
}

// TestAnUnreadableIndexIsMendedFromTheLog: the disk does not give back a file of the index. What is due otherwise comes in time, what the file had is read from the log, and
// the broker's own log is not flooded.
func TestAnUnreadableIndexIsMendedFromTheLog(t *testing.T) {
	disk, now := &blindFS{FS: unsyncedFS{mmaplog.OS}}, &sharedClock{}
	var lines logtest.Buffer
	r := newRig(t, func(o *Options) {
		o.Internal.FS, o.Clock, o.Internal.Verify = disk, now, false
		o.Logger = slog.New(slog.NewTextHandler(&lines, &slog.HandlerOptions{Level: slog.LevelError}))
	})
	c := r.dial()
	const stored = 400 // more than is read at once
	for range stored {
		c.send("jobs", after(time.Second, "stored"))
	}
	r.commit()
	if err := r.e.Close(); err != nil {
		t.Fatal(err)
	}
	r.open()
	disk.blind.Store(true)
	c = r.dial()
	c.send("jobs", after(time.Second, "new"))
	r.e.node.Delays.Start()
	now.ms.Add(5000)
	r.e.node.Delays.Kick()
	testwait.Until(t, "everything is delivered", func() bool {
		now.ms.Add(50)
		return c.stat("delay_pending") == 0
	})
	r.commit()
	if n := len(c.bodies("jobs")); n != stored+1 {
		t.Errorf("%d messages were delivered, not %d", n, stored+1)
	}
	r.e.node.Delays.Stop()
	if n := strings.Count(lines.String(), "\n"); n != 1 {
		t.Errorf("%d lines were logged:\n%s", n, lines.String())
	}
}
