package mmaplog

import (
	"encoding/binary"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/internal/testing/testwait"
)

// oldVersions are the format versions that the segments of oldLog can have: those of the two with records, and that of
// the one made ahead.
var oldVersions = [][3]uint32{
	{1, 1, 1},
	{2, 2, 2},
	{1, 2, 2},
	{1, 1, 2}, // a program that knows up to 2 was killed at its first start
}

// eachOldLog runs a test on a log of each of oldVersions.
func eachOldLog(t *testing.T, mode IOMode, test func(t *testing.T, fs *memFS, all []kept, versions [3]uint32)) {
	t.Helper()
	whole, all := oldLog(t, mode)
	for _, versions := range oldVersions {
		t.Run(fmt.Sprint("versions ", versions), func(t *testing.T) {
			fs := whole.Clone()
			for i, version := range versions {
				setVersion(fs, uint64(i), version)
			}
			test(t, fs, all[:len(all):len(all)], versions)
		})
	}
}

// setVersion makes the header of a segment that of a format version.
func setVersion(fs *memFS, n uint64, version uint32) {
	fs.Poke(segmentPath(n), func(b []byte) { segmentHeader{version, minSegmentBytes, n * minSegmentBytes}.put(b) })
}

// addEmpty puts another empty segment behind those of oldLog.
func addEmpty(fs *memFS, version uint32) {
	fs.Put(segmentPath(3), make([]byte, minSegmentBytes))
	setVersion(fs, 3, version)
}

// versionsIn are the format versions of the segments, by their numbers.
func versionsIn(t testing.TB, fs *memFS) map[uint64]uint32 {
	t.Helper()
	versions := map[uint64]uint32{}
	for _, n := range segmentsIn(t, fs) {
		h, err := parseSegmentHeader(fs.Files()[segmentPath(n)])
		if err != nil {
			t.Fatalf("segment %d: %v", n, err)
		}
		versions[n] = h.version
	}
	return versions
}

// oldLog is a log of three segments: two with records, and one made ahead.
func oldLog(t testing.TB, mode IOMode) (*memFS, []kept) {
	t.Helper()
	fs := newMemFS()
	r, _ := open(t, smallOptions(fs, mode))
	for range 5 {
		r.add(20_000)
	}
	r.commitAll()
	testwait.Until(t, "the segment ahead", func() bool { return r.prepared.Load() == 3 })
	r.Abort()
	return fs, r.appended
}

// checkUpgraded fails unless the log has all records of before, in segments of their version, fills its old segment,
// and continues in segments of the newest version.
func checkUpgraded(t *testing.T, fs *memFS, mode IOMode, all []kept, old [3]uint32) {
	t.Helper()
	checkNoGap(t, fs)
	r, k := open(t, smallOptions(fs, mode))
	if sameRecords(t, k.own(), all) != 0 {
		t.Fatal("there are more records than were appended")
	}
	if r.Version() != old[1] {
		t.Fatalf("the log has left its old segment for one of version %d", r.Version())
	}
	if next := versionsIn(t, fs)[2]; next != formatVersion {
		t.Fatalf("the next segment has version %d", next)
	}
	all = slices.Clone(all)
	for r.Version() != formatVersion {
		all = append(all, r.add(10_000))
	}
	added := r.add(100)
	r.commitAll()
	r.Abort()
	versions := versionsIn(t, fs)
	for n, version := range versions {
		if n < 2 && version != old[n] || n >= 2 && version != formatVersion {
			t.Fatalf("the versions are %v, were %v", versions, old)
		}
	}
	if n := added.header.Position / minSegmentBytes; n < 2 {
		t.Fatalf("the record at %d lies in segment %d", added.header.Position, n)
	}
	r, k = open(t, smallOptions(fs, mode))
	defer r.Abort()
	if sameRecords(t, k.own(), append(all, added)) != 0 {
		t.Fatal("there are more records than were appended")
	}
}

// A log of older versions is read whole and goes on in the newest.
func TestUpgrade(t *testing.T) {
	eachIO(t, func(t *testing.T, mode IOMode) {
		eachOldLog(t, mode, func(t *testing.T, whole *memFS, all []kept, versions [3]uint32) {
			for name, change := range map[string]func(*memFS){
				"one segment ahead": func(*memFS) {},
				"none ahead":        func(fs *memFS) { fs.Remove(segmentPath(2)) },
				"two ahead":         func(fs *memFS) { addEmpty(fs, versions[2]) },
			} {
				t.Run(name, func(t *testing.T) {
					fs := whole.Clone()
					change(fs)
					checkUpgraded(t, fs, mode, all, versions)
				})
			}
		})
	})
}

// The process or the machine dies at each step of the first start: the next one has everything, and does the rest.
func TestUpgradeInterrupted(t *testing.T) {
	eachIO(t, func(t *testing.T, mode IOMode) {
		rng := newRand(t)
		eachOldLog(t, mode, func(t *testing.T, whole *memFS, all []kept, versions [3]uint32) {
			addEmpty(whole, versions[2])
			steps := 0
			for n := 1; ; n++ {
				fs := whole.Clone()
				fs.FreezeAt(n)
				r, _, err := openOnly(t, smallOptions(fs, mode))
				if err == nil {
					f := r.Recovery()
					err = r.Start(f.LastEpoch+1, f.LastLeaseMs, f.LastWallMs)
					r.Abort()
				}
				if err == nil && !fs.Frozen() {
					break
				}
				steps++
				for i := range testsize.Choose(1, 1, 4) {
					t.Run(fmt.Sprintf("%d, %d", n, i), func(t *testing.T) {
						checkUpgraded(t, fs.Crash(rand.New(rand.NewPCG(rng.Uint64(), 1))), mode, all, versions)
					})
				}
				t.Run(fmt.Sprintf("%d, killed", n), func(t *testing.T) { checkUpgraded(t, fs.Kill(), mode, all, versions) })
			}
			if steps < 10 {
				t.Errorf("the start had only %d steps", steps)
			}
		})
	})
}

// Without room for a next segment the log goes on in the old one, says so, and takes the newest version as soon as
// there is room.
func TestUpgradeOnFullDisk(t *testing.T) {
	eachIO(t, func(t *testing.T, mode IOMode) {
		for name, fault := range map[string]func(op, name string) error{
			"none ahead": nil,
			"the new header finds no room": func(op, name string) error {
				if op == "write" && strings.HasPrefix(name, segmentName(2*minSegmentBytes)) || op == "allocate" {
					return syscall.ENOSPC
				}
				return nil
			},
		} {
			t.Run(name, func(t *testing.T) {
				eachOldLog(t, mode, func(t *testing.T, fs *memFS, all []kept, old [3]uint32) {
					if fault == nil {
						fs.Remove(segmentPath(2))
						fs.SetSpace(2 * minSegmentBytes)
					}
					fs.SetFault(func(op, name string) error {
						if fault != nil && !(op == "allocate" && strings.HasPrefix(name, segmentName(minSegmentBytes))) {
							return fault(op, name)
						}
						return nil
					})
					r, _ := open(t, smallOptions(fs, mode))
					if r.Version() != old[1] {
						t.Fatalf("records go to a segment of version %d", r.Version())
					}
					all = append(all, r.add(100))
					r.commitAll()
					if n := r.appended[0].header.Position / minSegmentBytes; n != 1 {
						t.Fatalf("the record lies in segment %d", n)
					}
					fs.SetFault(nil)
					fs.SetSpace(1 << 30)
					for r.Version() == old[1] {
						all = append(all, r.add(10_000))
					}
					if r.Version() != formatVersion {
						t.Errorf("records go to a segment of version %d when there is room", r.Version())
					}
					all = append(all, r.add(100))
					r.commitAll()
					last := all[len(all)-1].header.Position / minSegmentBytes
					r.Abort()
					if versions := versionsIn(t, fs); versions[1] != old[1] || versions[last] != formatVersion || last == 1 {
						t.Errorf("the last record lies in segment %d, the versions are %v", last, versions)
					}
					r, k := open(t, smallOptions(fs, mode))
					defer r.Abort()
					if sameRecords(t, k.own(), all) != 0 {
						t.Error("there are more records than were appended")
					}
				})
			})
		}
	})
}

// Programs of before compare the number at byte 8 of a segment with the newest version that they know, behind the magic
// and under a good checksum, and refuse the directory by name: so it must be the newest in the segment behind the old
// ones, even before anything is appended there.
func TestOldProgramsRefuse(t *testing.T) {
	eachOldLog(t, IOStaged, func(t *testing.T, fs *memFS, _ []kept, _ [3]uint32) {
		r, _ := open(t, smallOptions(fs, IOStaged))
		r.Abort()
		head := fs.Files()[segmentPath(2)][:segmentHeaderBytes]
		sum := binary.LittleEndian.Uint32(head[12:])
		plain := append([]byte{}, head...)
		clear(plain[12:16])
		if string(head[:8]) != "leasemqL" || binary.LittleEndian.Uint32(head[8:]) != formatVersion || sum != codec.Checksum(0, plain) {
			t.Errorf("the header is % x", head)
		}
	})
}

// Offline tools read a log of all versions, and a damaged header gets the version of the next segment.
func TestHeadingsOfAllVersions(t *testing.T) {
	eachOldLog(t, IOStaged, func(t *testing.T, fs *memFS, all []kept, _ [3]uint32) {
		r, _ := open(t, smallOptions(fs, IOStaged))
		for r.Version() != formatVersion {
			all = append(all, r.add(10_000))
		}
		r.commitAll()
		r.Abort()
		want := versionsIn(t, fs)
		want[0] = want[1]
		for _, n := range []uint64{0, 2} {
			fs.Poke(segmentPath(n), func(b []byte) { clear(b[:segmentHeaderBytes]) })
		}
		if _, err := RepairHeadings(fs, "/data"); err != nil {
			t.Fatal(err)
		}
		if got := versionsIn(t, fs); !maps.Equal(got, want) {
			t.Errorf("versions %v, want %v", got, want)
		}
		tail, records := readAll(t, fs, 0)
		k := keeper{records}
		if tail.Damage != nil || sameRecords(t, k.own(), all) != 0 {
			t.Errorf("%v, %d records", tail.Damage, len(k.own()))
		}
	})
}

// TestAskingBesideAppends is for the race detector: retention, backups and metrics ask these things without the
// appender's lock.
func TestAskingBesideAppends(t *testing.T) {
	r, _ := open(t, smallOptions(newMemFS(), IOStaged))
	defer r.Abort()
	var asking sync.WaitGroup
	// Each has a goroutine of its own: an atomic load of one would order the reads of the next.
	for name, sound := range map[string]func() bool{
		"Version":   func() bool { return r.Version() == formatVersion },
		"First":     func() bool { return r.First() == FirstPosition },
		"Committed": func() bool { return r.Committed() <= r.Appended() },
		"Evictable": func() bool { return r.Evictable() <= r.Appended() },
		"RingFree":  func() bool { return r.RingFree() > 0 },
		"DiskFree":  func() bool { return r.DiskFree() > 0 },
		"Stats":     func() bool { return r.Stats().Segments > 0 },
	} {
		asking.Go(func() {
			if !sound() {
				t.Errorf("%s is wrong", name)
			}
		})
	}
	r.add(100)
	asking.Wait()
}
