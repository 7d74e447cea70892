package disk

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"syscall"
)

const (
	// Count is the number of disks in an Array.
	Count = 3
	// Bytes is the size of each disk. XFS needs at least 300 MB.
	Bytes = 512 << 20
)

type power uint8

const (
	on   power = iota
	held       // writes and flushes wait
	off        // writes and flushes succeed, but PowerOn discards what they did
)

// An Array is a set of disks that lose power together. A cut has three steps, so that its user can first kill the
// programs on the disks and then unmount the file systems: Hold or a Trap, then Cut, then PowerOn.
//
// Read, Write and Flush serve a block device. The other methods have the signatures that net/rpc requires. An Array is
// safe for concurrent use.
type Array struct {
	mu       sync.Mutex
	changed  sync.Cond // of power
	power    power
	disks    [Count]*disk
	trap     *Trap
	requests [Count]int
	failures [Count]int // how many more requests fail
}

// A Trap holds all disks when one of them receives a certain request. Only writes and flushes count as requests.
type Trap struct {
	Disk int
	Skip int // the number of requests that are still served
}

// A Failure makes the next requests of a disk fail with EIO. A failed request has no effect.
type Failure struct {
	Disk     int
	Requests int
}

// A Loss makes the durable blocks of a disk that contain a text unreadable, until they are written again.
type Loss struct {
	Disk int
	Text string
}

// None is the type of an absent argument or result.
type None = struct{}

// NewArray returns an Array of empty disks.
func NewArray() *Array {
	a := &Array{}
	a.changed.L = &a.mu
	for i := range a.disks {
		a.disks[i] = newDisk()
	}
	return a
}

// Read fills p from the byte offset off of a disk. It never waits. It returns EIO if a block is lost, and otherwise 0.
func (a *Array) Read(disk int, p []byte, off int64) syscall.Errno {
	a.mu.Lock()
	defer a.mu.Unlock()
	for off := range split(p, off) {
		if a.disks[disk].lost[off/blockBytes] {
			return syscall.EIO
		}
	}
	a.disks[disk].read(p, off)
	return 0
}

// Write stores p in the cache of a disk, at the byte offset off. It returns 0 or EIO.
func (a *Array) Write(disk int, p []byte, off int64) syscall.Errno {
	a.mu.Lock()
	defer a.mu.Unlock()
	errno := a.admit(disk)
	if errno == 0 {
		a.disks[disk].write(p, off)
	}
	return errno
}

// Flush makes the cache of a disk durable. It returns 0 or EIO.
func (a *Array) Flush(disk int) syscall.Errno {
	a.mu.Lock()
	defer a.mu.Unlock()
	errno := a.admit(disk)
	if errno == 0 && a.power == on {
		a.disks[disk].flush()
	}
	return errno
}

// admit counts a request, waits while the disks are held, and decides whether the request fails.
func (a *Array) admit(disk int) syscall.Errno {
	a.requests[disk]++
	if t := a.trap; t != nil && t.Disk == disk {
		if t.Skip--; t.Skip < 0 {
			a.setPower(held)
		}
	}
	for a.power == held {
		a.changed.Wait()
	}
	if a.failures[disk] > 0 {
		a.failures[disk]--
		return syscall.EIO
	}
	return 0
}

func (a *Array) setPower(p power) {
	a.power, a.trap = p, nil
	a.changed.Broadcast()
}

// Requests returns the number of writes and flushes that a disk has received.
func (a *Array) Requests(disk int, n *int) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	*n = a.requests[disk]
	return nil
}

// Arm sets a trap, and replaces the previous one.
func (a *Array) Arm(t Trap, _ *None) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.trap = &t
	return nil
}

// AwaitTrap waits until no trap is set, because it has sprung or Hold has removed it.
func (a *Array) AwaitTrap(None, *None) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	for a.trap != nil {
		a.changed.Wait()
	}
	return nil
}

// Hold makes all writes and flushes wait for Cut or Fail.
func (a *Array) Hold(None, *None) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.setPower(held)
	return nil
}

// Fail resumes held disks, and makes the next requests of one disk fail, including any that were waiting.
func (a *Array) Fail(f Failure, _ *None) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.failures[f.Disk] = f.Requests
	a.setPower(on)
	return nil
}

// Lose makes blocks unreadable. If the text crosses the edge of a block, it takes the block in which the text begins.
func (a *Array) Lose(l Loss, _ *None) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	d := a.disks[l.Disk]
	for index, b := range d.durable {
		if bytes.Contains(slices.Concat(b[:], lookUp(index+1, d.durable)[:len(l.Text)-1]), []byte(l.Text)) {
			d.lost[index] = true
		}
	}
	if len(d.lost) == 0 {
		return fmt.Errorf("disk %d does not contain %q", l.Disk, l.Text)
	}
	return nil
}

// LostBlocks returns the number of unreadable blocks of a disk.
func (a *Array) LostBlocks(disk int, n *int) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	*n = len(a.disks[disk].lost)
	return nil
}

// Cut makes a random subset of each cache durable. Until PowerOn, the disks seem to work, but nothing more becomes
// durable.
func (a *Array) Cut(seed uint64, _ *None) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	random := rand.New(rand.NewPCG(seed, 0))
	for _, d := range a.disks {
		d.persistSome(random)
	}
	clear(a.failures[:])
	a.setPower(off)
	return nil
}

// PowerOn empties the caches after a Cut. If erase is set, it also fills the disks with zeros.
func (a *Array) PowerOn(erase bool, _ *None) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, d := range a.disks {
		if d.dropCache(); erase {
			clear(d.durable)
			clear(d.lost)
		}
	}
	a.setPower(on)
	return nil
}
