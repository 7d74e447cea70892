package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/mmaplog"
)

const (
	// fullBody is the body of a message that fills a disk.
	fullBody  = 8 << 10
	fullBatch = 32
)

func startOnSmallDisk(t *testing.T, disk, listen string, args ...string) *bench.Child {
	t.Helper()
	return startBroker(t, filepath.Join(disk, "data"), listen, append([]string{
		"--segment-size", "4MiB", "--snapshot-every", "4MiB", "--retention", "1s", "--watermark", watermark(t, disk)}, args...)...)
}

// killedAndStarted kills a broker as kill -9 does and starts it again.
func killedAndStarted(t *testing.T, disk string, b *bench.Child) *bench.Child {
	t.Helper()
	if err := b.Kill(); err != nil {
		t.Fatal(err)
	}
	return startOnSmallDisk(t, disk, b.Addr)
}

// filler sends messages and knows which of them the broker has acknowledged.
type filler struct {
	t            *testing.T
	p            *client.Producer
	next         int
	acknowledged map[string]bool
}

func newFiller(t *testing.T, c *client.Client) *filler {
	return &filler{t: t, p: c.Producer(client.ProducerOptions{Compression: client.CompressNone}), acknowledged: map[string]bool{}}
}

// send sends a batch and returns why some of it was refused.
func (f *filler) send() error {
	f.t.Helper()
	messages := make([]*client.Message, fullBatch)
	for i := range messages {
		name := fmt.Sprintf("%08d", f.next+i)
		messages[i] = &client.Message{Body: []byte(name + strings.Repeat(".", fullBody-len(name)))}
	}
	results, err := f.p.SendBatch(within(f.t), "t", messages)
	for i := range results {
		if results[i].Err == nil {
			f.acknowledged[fmt.Sprintf("%08d", f.next+i)] = true
		}
	}
	f.next += len(messages)
	return err
}

// fill sends until the disk is full, and returns the refusal.
func (f *filler) fill() error {
	f.t.Helper()
	for f.next*fullBody < 2*smallDiskMiB<<20 {
		err := f.send()
		switch {
		case errors.Is(err, client.ErrStoreFull):
			return err
		case err != nil:
			f.t.Fatalf("a send ended with %v", err)
		}
	}
	f.t.Fatal("twice as much as the disk holds was sent and taken")
	return nil
}

// heal sends until it works again.
func (f *filler) heal() {
	f.t.Helper()
	began := time.Now()
	eventually(f.t, "sends went on by themselves", func() error { return f.send() })
	f.t.Logf("sends went on after %v", time.Since(began).Round(time.Millisecond))
}

// registerOnFullDisk retries as a Consumer does. At the floor, the broker refuses new sessions until retention has
// examined the oldest segment.
func registerOnFullDisk(t *testing.T, c *client.Client) (s *client.Session) {
	t.Helper()
	eventually(t, "a consumer could register", func() (err error) {
		s, err = c.Register(within(t), "g", client.RegisterOptions{})
		if err != nil && !errors.Is(err, client.ErrStoreFull) {
			t.Fatal(err)
		}
		return err
	})
	return s
}

// drain takes and settles everything that a group has to get. Pops may be refused for a while; acks may not.
func drain(t *testing.T, s *client.Session, got map[string]bool) {
	t.Helper()
	for late := time.Now().Add(patience); ; {
		if time.Now().After(late) {
			t.Fatalf("the group is not empty, and has delivered nothing for %v", patience)
		}
		batch, err := s.Pop(within(t), client.PopOptions{Topic: "t", Max: 64, Await: 200 * time.Millisecond})
		if errors.Is(err, client.ErrStoreFull) {
			t.Logf("a pop was refused: %v", err)
			continue
		}
		if err != nil {
			t.Fatal(err)
		}
		if len(batch.Deliveries) == 0 && batch.Leased == 0 && batch.Waiting == 0 {
			return
		}
		if len(batch.Deliveries) > 0 {
			late = time.Now().Add(patience)
		}
		settle(t, s, batch.Deliveries, got)
	}
}

// settle acks, which must always be possible.
func settle(t *testing.T, s *client.Session, all []*client.Delivery, got map[string]bool) {
	t.Helper()
	for _, d := range all {
		body, err := d.Body()
		if err != nil {
			t.Fatal(err)
		}
		if got[string(body[:8])] {
			t.Errorf("message %s came again after it was settled", body[:8])
		}
		got[string(body[:8])] = true
	}
	if len(all) > 0 {
		if _, err := s.Ack(within(t), all...); err != nil {
			t.Fatalf("an ack on a full disk: %v", err)
		}
	}
}

// holding opens a session that holds n messages.
func holding(t *testing.T, c *client.Client, n int) (*client.Session, []*client.Delivery) {
	t.Helper()
	s, err := c.Register(within(t), "g", client.RegisterOptions{Create: true})
	if err != nil {
		t.Fatal(err)
	}
	batch, err := s.Pop(within(t), client.PopOptions{Topic: "t", Max: n, Invisible: 10 * time.Minute, Await: patience / 2})
	if err != nil || len(batch.Deliveries) != n {
		t.Fatalf("pop gave %v, %v", batch, err)
	}
	return s, batch.Deliveries
}

func missing(acknowledged, got map[string]bool) (n int) {
	for name := range acknowledged {
		if !got[name] {
			n++
		}
	}
	return n
}

// saysWhatIsMissing checks that a refusal names what is free and what is needed.
func saysWhatIsMissing(t *testing.T, err error) {
	t.Helper()
	var refusal *client.StatusError
	if !errors.As(err, &refusal) || refusal.Detail == 0 || !strings.Contains(refusal.Message, "MiB free") ||
		!strings.Contains(refusal.Message, fmt.Sprintf("needs %d MiB more", (refusal.Detail+1<<20-1)>>20)) ||
		!strings.HasSuffix(refusal.Error(), refusal.Message) {
		t.Errorf("the refusal does not say what is free and what is needed: %v", err)
	}
}

// lives checks that the broker runs and serves.
func lives(t *testing.T, b *bench.Child, c *client.Client) {
	t.Helper()
	select {
	case <-b.Done():
		t.Fatalf("the broker has ended:\n%s", b.LastLines())
	default:
	}
	if _, err := admin.Stats(within(t), c); err != nil {
		t.Fatal(err)
	}
}

// Given a disk that senders have filled, the broker refuses sends and serves everybody else; when what is on it was consumed
// it frees space and takes sends again, without a restart. A kill on the full disk and one afterwards lose nothing.
func TestFullDiskHealsByConsuming(t *testing.T) {
	t.Parallel()
	onSmallDisks(t, "", func(t *testing.T, disk string) {
		b := startOnSmallDisk(t, disk, "")
		c := dial(t, b)
		if err := c.CreateTopicWith(within(t), "t", client.TopicOptions{Queues: 4}); err != nil {
			t.Fatal(err)
		}
		f, got := newFiller(t, c), map[string]bool{}
		if err := f.send(); err != nil {
			t.Fatal(err)
		}
		leaver, _ := holding(t, c, 3)
		holder, held := holding(t, c, 10)

		saysWhatIsMissing(t, f.fill())
		t.Logf("%d messages fit", len(f.acknowledged))
		lives(t, b, c)
		settle(t, holder, held[:5], got)
		if err := leaver.Close(within(t)); err != nil {
			t.Errorf("a session cannot leave: %v", err)
		}
		b = killedAndStarted(t, disk, b)
		settle(t, holder, held[5:], got) // the session and its leases are still there

		// If the kill has interrupted the allocation of a segment, its space is free until the log has tried again.
		const segmentBytes = 4 << 20
		before := len(f.acknowledged)
		saysWhatIsMissing(t, f.fill())
		if accepted := (len(f.acknowledged) - before) * fullBody; accepted >= segmentBytes {
			t.Errorf("the full disk accepted %d bytes after the start", accepted)
		}
		drain(t, holder, got)
		lives(t, b, c)
		if n := missing(f.acknowledged, got); n > 0 {
			t.Errorf("%d of %d messages are lost", n, len(f.acknowledged))
		}

		f.heal()
		for range smallDiskMiB << 20 / fullBody / fullBatch / 4 { // not only once: a quarter of the disk
			eventually(t, "a send was taken", f.send)
		}
		b = killedAndStarted(t, disk, b)
		drain(t, holder, got)
		lives(t, b, c)
		if n := missing(f.acknowledged, got); n > 0 {
			t.Errorf("%d of %d messages are lost", n, len(f.acknowledged))
		}
	})
}

// Given a full disk, deleting the topic that fills it frees the space, though nobody has consumed it.
func TestFullDiskHealsByDeletingTheTopic(t *testing.T) {
	t.Parallel()
	onSmallDisks(t, "btrfs", func(t *testing.T, disk string) {
		b := startOnSmallDisk(t, disk, "")
		c := dial(t, b)
		if err := c.CreateTopicWith(within(t), "t", client.TopicOptions{Queues: 4}); err != nil {
			t.Fatal(err)
		}
		f := newFiller(t, c)
		if err := f.send(); err != nil {
			t.Fatal(err)
		}
		holding(t, c, 3)
		f.fill()
		if err := admin.DeleteTopic(within(t), c, "t"); err != nil {
			t.Fatalf("the topic cannot be deleted: %v", err)
		}
		eventually(t, "a topic could be made", func() error { return c.CreateTopicWith(within(t), "t", client.TopicOptions{Queues: 4}) })
		f.heal()
		lives(t, b, c)
	})
}

// Given a disk that something else has filled up to the last byte, the broker refuses sends and serves acks and leaving
// sessions; it can be killed and started; and it goes on by itself when there is room.
func TestDiskFilledByOthersHeals(t *testing.T) {
	t.Parallel()
	onSmallDisks(t, "xfs", func(t *testing.T, disk string) {
		b := startOnSmallDisk(t, disk, "")
		c := dial(t, b)
		if err := c.CreateTopicWith(within(t), "t", client.TopicOptions{Queues: 4}); err != nil {
			t.Fatal(err)
		}
		f, got := newFiller(t, c), map[string]bool{}
		for range 10 {
			if err := f.send(); err != nil {
				t.Fatal(err)
			}
		}
		leaver, _ := holding(t, c, 3)
		holder, held := holding(t, c, 10)

		ballast := filepath.Join(disk, "ballast")
		fillWithBallast(t, b, ballast)
		saysWhatIsMissing(t, f.fill())
		fillWithBallast(t, b, ballast+"2") // what a segment that was given up has left
		lives(t, b, c)
		settle(t, holder, held[:5], got)
		if err := leaver.Close(within(t)); err != nil {
			t.Errorf("a session cannot leave: %v", err)
		}
		b = killedAndStarted(t, disk, b)
		settle(t, holder, held[5:], got)
		if err := f.send(); !errors.Is(err, client.ErrStoreFull) {
			t.Errorf("a send after the start ended with %v", err)
		}
		if err := errors.Join(os.Remove(ballast), os.RemoveAll(ballast+"2")); err != nil {
			t.Fatal(err)
		}
		f.heal()
		drain(t, holder, got)
		lives(t, b, c)
		if n := missing(f.acknowledged, got); n > 0 {
			t.Errorf("%d of %d messages are lost", n, len(f.acknowledged))
		}
		b = killedAndStarted(t, disk, b)
		drain(t, holder, got)
		lives(t, b, c)
	})
}

// Given a disk that senders and others have filled up to the last byte while messages are leased, each of these can
// be acked; the broker stops in order and starts; new consumers take all that is there; and when the others leave,
// sends go on.
func TestFullDiskIsDrained(t *testing.T) {
	t.Parallel()
	const leased = 50
	onSmallDisks(t, "ext4", func(t *testing.T, disk string) {
		b := startOnSmallDisk(t, disk, "")
		c := dial(t, b)
		if err := c.CreateTopicWith(within(t), "t", client.TopicOptions{Queues: 4}); err != nil {
			t.Fatal(err)
		}
		f, got := newFiller(t, c), map[string]bool{}
		for range 2 {
			if err := f.send(); err != nil {
				t.Fatal(err)
			}
		}
		holder, held := holding(t, c, leased)
		saysWhatIsMissing(t, f.fill())
		ballast := filepath.Join(disk, "ballast")
		fillWithBallast(t, b, ballast)

		for i := range held { // each with a flush of its own
			settle(t, holder, held[i:i+1], got)
		}
		if err := b.Stop(patience); err != nil {
			t.Fatal(err)
		}
		b = startOnSmallDisk(t, disk, b.Addr)
		drain(t, registerOnFullDisk(t, c), got)
		lives(t, b, c)
		if n := missing(f.acknowledged, got); n > 0 {
			t.Errorf("%d of %d messages are lost", n, len(f.acknowledged))
		}
		if err := os.RemoveAll(ballast); err != nil { // the disk may have had no room for its name
			t.Fatal(err)
		}
		f.heal()
	})
}

// Given a copy of the data directory that shares its blocks, as backups are made, an ack on a full disk finds room
// for the block that it changes.
func TestAcksBesideACopyThatSharesBlocks(t *testing.T) {
	t.Parallel()
	if runtime.GOOS != "linux" || os.Geteuid() != 0 {
		t.Skip("only root on Linux can mount a small file system")
	}
	for _, mode := range []string{"staged", "mapped"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			disk := smallDisk(t, xfs)
			b := startOnSmallDisk(t, disk, "", "--io", mode)
			c := dial(t, b)
			if err := c.CreateTopicWith(within(t), "t", client.TopicOptions{Queues: 4}); err != nil {
				t.Fatal(err)
			}
			f := newFiller(t, c)
			if err := f.send(); err != nil {
				t.Fatal(err)
			}
			holder, held := holding(t, c, 10)
			cp := exec.Command("cp", "-r", "--reflink=always", filepath.Join(disk, "data"), filepath.Join(disk, "copy"))
			if out, err := cp.CombinedOutput(); err != nil {
				t.Skipf("no such copy can be made: %v\n%s", err, out)
			}
			fillWithBallast(t, b, filepath.Join(disk, "ballast"))
			settle(t, holder, held, map[string]bool{})
			lives(t, b, c)
		})
	}
}

// TestBtrfsIsNotWrittenThroughMappings, even where that was asked for: a store can hang there. The broker says what
// the file system lacks.
func TestBtrfsIsNotWrittenThroughMappings(t *testing.T) {
	t.Parallel()
	if runtime.GOOS != "linux" || os.Geteuid() != 0 {
		t.Skip("only root on Linux can mount a small file system")
	}
	disk := smallDisk(t, btrfs)
	b := startOnSmallDisk(t, disk, "", "--io", "mapped")
	log := b.LastLines()
	const copies = "needs free space to overwrite data"
	for _, want := range []string{"using staged I/O instead of mapped", "io=staged", copies} {
		if !strings.Contains(log, want) {
			t.Errorf("the broker does not say %q:\n%s", want, log)
		}
	}
	// Files that are exempt from copying are no matter for a warning, and not to be mapped either.
	exempt := filepath.Join(disk, "exempt")
	if err := os.Mkdir(exempt, 0o755); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command("chattr", "+C", exempt).CombinedOutput(); err != nil {
		t.Skipf("chattr +C: %v\n%s", err, out)
	}
	log = startOnSmallDisk(t, exempt, "", "--io", "auto").LastLines()
	if !strings.Contains(log, "io=staged") || strings.Contains(log, copies) {
		t.Errorf("after chattr +C the broker says:\n%s", log)
	}
}

// fillWithBallast writes a file until nothing more fits on its disk. The broker stands still meanwhile: else the file
// would also take each piece of the reserve that the broker frees for itself, and how much is left would be chance.
func fillWithBallast(t *testing.T, b *bench.Child, path string) {
	t.Helper()
	if err := b.Signal(syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	defer b.Signal(syscall.SIGCONT)
	f, err := os.Create(path)
	if mmaplog.IsFull(err) { // there is not even room for its name
		return
	}
	if err != nil {
		t.Fatal(err)
	}
	for chunk := make([]byte, 1<<20); len(chunk) > 0 && err == nil; {
		var n int
		if n, err = f.Write(chunk); err != nil && n == 0 && len(chunk) > 4096 {
			chunk, err = chunk[:len(chunk)/2], nil
		}
	}
	if err := errors.Join(f.Sync(), f.Close()); err != nil {
		t.Fatal(err)
	}
}

// Given a broker without a snapshot that knows much of what was sent, and a disk that others have filled up to the
// last byte and that stays so, sends go on by themselves when all that is there was consumed.
func TestDiskFilledByOthersBeforeTheFirstSnapshotIsDrained(t *testing.T) {
	t.Parallel()
	const batches, perBatch = 40, 1000
	onSmallDisks(t, "", func(t *testing.T, disk string) {
		b := startOnSmallDisk(t, disk, "", "--snapshot-every", "256MiB")
		c := dial(t, b)
		if err := c.CreateTopicWith(within(t), "t", client.TopicOptions{Queues: 4}); err != nil {
			t.Fatal(err)
		}
		// Without a group, retention would delete the messages if the sends are slow.
		at(t, b, "", "group", "create", "g", "--topic", "t")
		p := c.Producer(client.ProducerOptions{Compression: client.CompressNone})
		sent := map[string]bool{}
		for range batches {
			messages := make([]*client.Message, perBatch)
			for i := range messages {
				name := fmt.Sprintf("%08d", len(sent))
				sent[name] = true
				messages[i] = &client.Message{Body: []byte(name + strings.Repeat(".", 500)), UniqueKey: name}
			}
			if _, err := p.SendBatch(within(t), "t", messages); err != nil {
				t.Fatal(err)
			}
		}
		// The reserve follows the state once a second, and all of this may have been sent in one.
		const keyBytes, beside = 52, 768 << 10 // of a snapshot; for acks and copies
		eventually(t, "room for two snapshots was held", func() error {
			// If the sends were slow, retention has asked for snapshots. The space of the oldest one is then reused.
			var reused uint64
			if paths, _ := filepath.Glob(filepath.Join(disk, "data", "snapshots", "*.snap")); len(paths) > 1 {
				info, err := os.Stat(paths[0])
				if err != nil {
					return err
				}
				reused = uint64(info.Size())
			}
			stats, err := admin.Stats(within(t), c)
			for _, s := range stats {
				if s.Name == "disk_reserve_bytes" && s.Value+reused < 2*batches*perBatch*keyBytes+beside {
					return fmt.Errorf("%d bytes are held", s.Value)
				}
			}
			return err
		})
		fillWithBallast(t, b, filepath.Join(disk, "ballast"))
		got := map[string]bool{}
		drain(t, registerOnFullDisk(t, c), got)
		if n := missing(sent, got); n > 0 {
			t.Errorf("%d of %d messages are lost", n, len(sent))
		}
		newFiller(t, c).heal()
		lives(t, b, c)
	})
}

// TestADiskThatIsTooSmallForTheLog: the message of the broker, or of a send, says which setting helps, and with that
// it works.
func TestADiskThatIsTooSmallForTheLog(t *testing.T) {
	t.Parallel()
	if runtime.GOOS != "linux" || os.Geteuid() != 0 {
		t.Skip("only root on Linux can mount a small file system")
	}
	const advice = "too small for log files of 32 MiB each"
	start := func(dir string) (*bench.Child, error) {
		return tryBroker(t, bench.ChildOptions{Dir: dir, Args: []string{"--segment-size", "32MiB"}})
	}
	if _, err := start(filepath.Join(mounted(t, "-t", "tmpfs", "-o", "size=8m", "tmpfs"), "data")); err == nil || !strings.Contains(err.Error(), advice) {
		t.Errorf("on a disk of 8 MiB: %v", err)
	}
	disk := mounted(t, "-t", "tmpfs", "-o", "size=38m", "tmpfs")
	b, err := start(filepath.Join(disk, "data"))
	if err != nil {
		t.Fatal(err)
	}
	var r result
	eventually(t, "a send is refused with the advice", func() error { // it may time out before the first answer
		r = leasemq(t, nil, "send", "--topic", "jobs", "--addr", b.Addr, "--timeout", "1s", "x")
		if r.code == exitOK {
			t.Fatal("the send succeeded")
		}
		if !strings.Contains(r.stderr, advice) {
			return errors.New(r.stderr)
		}
		return nil
	})
	_, size, _ := strings.Cut(r.stderr, "--segment-size ")
	b.Kill()
	if err := os.RemoveAll(b.Dir); err != nil {
		t.Fatal(err)
	}
	at(t, startBroker(t, b.Dir, "", "--segment-size", strings.Fields(size)[0]), "", "send", "--topic", "jobs", "x")
}

func TestDefaultWatermarkAcceptsSendsOnADiskThatOthersHaveNearlyFilled(t *testing.T) {
	t.Parallel()
	const imageMiB = 20 << 10 // the image is sparse
	disk := smallDisk(t, diskKind{"ext4", imageMiB, []string{"mkfs.ext4", "-q", "-F", "-m", "0", "-N", "4096", "-O", "^has_journal"}})
	_, total := space(t, disk)
	if err := os.Truncate(filepath.Join(disk, "others"), total/100*97); err != nil {
		t.Fatal(err)
	}
	r := leasemq(t, nil, "bench", "send", "--embedded", "--io", "staged", "--dir", disk)
	if r.code == exitOK || !strings.Contains(r.stderr, "Other programs") || !strings.Contains(r.stderr, "Free some space in "+disk) {
		t.Errorf("a benchmark with less than 1 GiB free: %+v", r)
	}
	if err := os.Truncate(filepath.Join(disk, "others"), total/100*92); err != nil {
		t.Fatal(err)
	}
	at(t, startBroker(t, filepath.Join(disk, "data"), ""), "", "send", "--topic", "jobs", "x")
}
