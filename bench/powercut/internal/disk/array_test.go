package disk

import (
	"bytes"
	"maps"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"
)

func fill(b byte, n int) []byte { return bytes.Repeat([]byte{b}, n) }

func read(a *Array, disk int, off int64, n int) []byte {
	p := fill(0xff, n)
	a.Read(disk, p, off)
	return p
}

func powerCycle(a *Array, seed uint64) {
	a.Cut(seed, nil)
	a.PowerOn(false, nil)
}

func TestFlushedWritesSurviveEveryCut(t *testing.T) {
	want := slices.Concat(fill(0, sectorBytes), fill(1, blockBytes), fill(0, blockBytes), fill(1, blockBytes), fill(0, 10))
	for seed := range uint64(50) {
		a := NewArray()
		a.Write(1, fill(1, 3*blockBytes), sectorBytes)
		a.Flush(1)
		a.Write(1, fill(0, blockBytes), sectorBytes+blockBytes)
		if !bytes.Equal(read(a, 1, 0, len(want)), want) {
			t.Fatal("a read does not return the cached write")
		}
		a.Flush(1)
		powerCycle(a, seed)
		if !bytes.Equal(read(a, 1, 0, len(want)), want) {
			t.Fatalf("seed %d: the cut changed flushed data", seed)
		}
	}
}

func TestCutLosesReordersAndTearsCachedWrites(t *testing.T) {
	outcomes := map[string]bool{}
	for seed := range uint64(500) {
		a := NewArray()
		a.Write(0, fill(1, 2*blockBytes), 0)
		a.Flush(0)
		a.Write(0, fill(2, blockBytes), 0)
		a.Write(0, fill(2, blockBytes), blockBytes)
		a.Flush(1) // another disk
		powerCycle(a, seed)
		outcome := ""
		for b := range slices.Chunk(read(a, 0, 0, 2*blockBytes), blockBytes) {
			for sector := range slices.Chunk(b, sectorBytes) {
				if !bytes.Equal(sector, fill(1, sectorBytes)) && !bytes.Equal(sector, fill(2, sectorBytes)) {
					t.Fatalf("seed %d: a sector is neither old nor new: %v", seed, sector)
				}
			}
			switch bytes.Count(b, []byte{2}) {
			case 0:
				outcome += "old "
			case blockBytes:
				outcome += "new "
			default:
				outcome += "torn "
			}
		}
		outcomes[outcome] = true
	}
	want := []string{"new new ", "new old ", "new torn ", "old new ", "old old ", "old torn "}
	if got := slices.Sorted(maps.Keys(outcomes)); !slices.Equal(got, want) {
		t.Errorf("the two blocks were %q, want %q", got, want)
	}
}

func TestNothingBecomesDurableAfterTheCut(t *testing.T) {
	a := NewArray()
	a.Cut(1, nil)
	if a.Write(0, []byte{1}, 0) != 0 || a.Flush(0) != 0 || read(a, 0, 0, 1)[0] != 1 {
		t.Error("the disk does not seem to work, so an unmount could fail")
	}
	a.PowerOn(false, nil)
	if read(a, 0, 0, 1)[0] != 0 {
		t.Error("a write after the cut has survived")
	}
}

func TestTrapHoldsAllDisksAtItsRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := NewArray()
		a.Arm(Trap{Disk: 1, Skip: 1}, nil)
		done := make(chan string, 3)
		go func() { a.AwaitTrap(None{}, nil); done <- "AwaitTrap" }()
		a.Flush(0)
		a.Write(1, []byte{1}, 0)
		if synctest.Wait(); len(done) > 0 {
			t.Fatal("the trap sprang too early")
		}
		go func() { a.Flush(1); done <- "the flush" }()
		if first := <-done; first != "AwaitTrap" {
			t.Fatal(first, "was not held")
		}
		go func() { a.Write(2, []byte{1}, 0); done <- "the write" }()
		if synctest.Wait(); len(done) > 0 {
			t.Fatal(<-done, "was not held")
		}
		a.Cut(1, nil)
		<-done
		<-done
		a.PowerOn(false, nil)
		if read(a, 2, 0, 1)[0] != 0 {
			t.Error("a held write has survived")
		}
	})
}

func TestFailedRequestsHaveNoEffect(t *testing.T) {
	a := NewArray()
	a.Write(0, []byte{1}, 0)
	a.Fail(Failure{Disk: 0, Requests: 2}, nil)
	got := []syscall.Errno{a.Flush(1), a.Write(0, []byte{2}, 0), a.Flush(0), a.Write(0, []byte{3}, 1)}
	if want := []syscall.Errno{0, syscall.EIO, syscall.EIO, 0}; !slices.Equal(got, want) {
		t.Errorf("the requests returned %d, want %d", got, want)
	}
	if got := read(a, 0, 0, 2); !bytes.Equal(got, []byte{1, 3}) || len(a.disks[0].durable) > 0 {
		t.Errorf("the disk has %v and %d durable blocks, want [1 3] and none", got, len(a.disks[0].durable))
	}
}
