package standby

import (
	"encoding/binary"
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

const testSegmentBytes = 64 << 10

func flipBit(t *testing.T, dir string, position uint64) {
	t.Helper()
	f, err := os.OpenFile(mmaplog.SegmentPath(dir, position-position%testSegmentBytes), os.O_RDWR, 0)
	must(t, err)
	b, offset := []byte{0}, int64(position%testSegmentBytes)
	_, err = f.ReadAt(b, offset)
	must(t, err)
	b[0] ^= 4
	_, err = f.WriteAt(b, offset)
	must(t, errors.Join(err, f.Close()))
}

func removeSegment(t *testing.T, dir string, position uint64) {
	t.Helper()
	must(t, os.Remove(mmaplog.SegmentPath(dir, position-position%testSegmentBytes)))
}

// harms damage a directory whose log ends at a position.
var harms = map[string]func(t *testing.T, dir string, end uint64){
	"the oldest segment is deleted":      func(t *testing.T, dir string, _ uint64) { removeSegment(t, dir, 0) },
	"an old segment is deleted":          func(t *testing.T, dir string, _ uint64) { removeSegment(t, dir, testSegmentBytes) },
	"the newest segment is deleted":      func(t *testing.T, dir string, end uint64) { removeSegment(t, dir, end) },
	"an old record has a flipped bit":    func(t *testing.T, dir string, _ uint64) { flipBit(t, dir, testSegmentBytes+5000) },
	"the last record has a flipped bit":  func(t *testing.T, dir string, end uint64) { flipBit(t, dir, end-40) },
	"a segment header has a flipped bit": func(t *testing.T, dir string, _ uint64) { flipBit(t, dir, testSegmentBytes+20) },
	"the key is deleted":                 func(t *testing.T, dir string, _ uint64) { must(t, os.Remove(keyPath(dir))) },
}

// filledStandby returns a standby that has received 300 messages as records, so its checksums differ from the source's.
func filledStandby(t *testing.T) (source *site, r *running) {
	source = newSite(t)
	r = newStandby(source)
	source.send(300)
	r.catchUp()
	return source, r
}

func (r *running) awaitState(code int, state, gauge string) {
	r.t.Helper()
	await(r.t, "the standby is "+state, func() bool {
		got, body := r.get("/readyz")
		_, metrics := r.get("/metrics")
		return got == code && strings.HasPrefix(body, state) && strings.Contains(metrics, "\nleasemq_standby_damaged "+gauge)
	})
}

func examineStopped(t *testing.T, dir string) *Examination {
	t.Helper()
	s, err := OpenStopped(dir)
	must(t, err)
	defer s.Close()
	found, err := s.Examine(t.Context())
	must(t, err)
	return found
}

func TestRunningStandbyRepairsItsDamage(t *testing.T) {
	for what, harm := range harms {
		t.Run(what, func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				source, r := filledStandby(t)
				harm(t, r.dir, source.engine.Log().Appended())
				time.Sleep(11 * time.Minute) // the first background check
				source.send(1)
				r.catchUp()
				r.awaitState(http.StatusOK, "ready", "0")
				r.stop()
				if found := examineStopped(t, r.dir); len(found.Faults) > 0 {
					t.Fatalf("%+v", found.Faults)
				}
				promoted, _ := promote(t, r.dir)
				wantJobs(t, promoted, 301)
			})
		})
	}
}

func TestRunningStandbyRepairsADamagedBlock(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const members = 50
		source := newSite(t)
		r := newStandby(source)
		var messages []*client.Message
		for range members {
			messages = append(messages, &client.Message{Body: []byte("job")})
		}
		sent, err := source.Producer(client.ProducerOptions{Create: true}).SendBatch(t.Context(), "t", messages)
		must(t, err)
		if got := source.stat("messages_stored_in_blocks"); got != members {
			t.Fatalf("%d messages are in blocks", got)
		}
		source.send(300)
		r.catchUp()
		_, row := codec.MessageID(sent[members/2].ID).Birth()
		flipBit(t, r.dir, row)
		time.Sleep(11 * time.Minute) // the first background check
		r.stop()
		if found := examineStopped(t, r.dir); len(found.Faults) > 0 {
			t.Fatalf("%+v", found.Faults)
		}
		promoted, _ := promote(t, r.dir)
		wantJobs(t, promoted, members+300)
	})
}

func TestDamageOfAStoppedStandbyIsNamedAndRepairedWhenTheSourceReturns(t *testing.T) {
	for what, harm := range harms {
		t.Run(what, func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				source, r := filledStandby(t)
				r.stop()
				mark, err := readMark(r.dir)
				must(t, err)
				harm(t, r.dir, mark.Stored)
				found := examineStopped(t, r.dir)
				if len(found.Faults) != 1 {
					t.Fatalf("the faults are %+v", found.Faults)
				}
				trial := copyTree(t, r.dir)
				must(t, os.Remove(markPath(trial)))
				engine, err := broker.Open(engineOptions(trial))
				if err == nil {
					must(t, engine.Close())
				}
				if found.PreventsStart() != (err != nil) {
					t.Errorf("the faults are %+v, and a broker starts with the error %v", found.Faults, err)
				}

				source.stop()
				r = startStandby(source, r.dir)
				time.Sleep(5 * time.Minute)
				r.awaitState(http.StatusServiceUnavailable, "damaged", "1")
				source.start()
				r.catchUp()
				r.awaitState(http.StatusOK, "ready", "0")
				r.stop()
				if found := examineStopped(t, r.dir); len(found.Faults) > 0 {
					t.Fatalf("%+v", found.Faults)
				}
				promoted, _ := promote(t, r.dir)
				wantJobs(t, promoted, 300)
			})
		})
	}
}

func TestDeletedSegmentThatIsNotOpenIsFetchedFromTheSource(t *testing.T) {
	simulate(t, func(t *testing.T) {
		source, r := filledStandby(t)
		r.stop()
		r = startStandby(source, r.dir)
		r.catchUp()
		removeSegment(t, r.dir, testSegmentBytes)
		r.awaitState(http.StatusServiceUnavailable, "damaged", "1")
		r.awaitState(http.StatusOK, "ready", "0")
		r.stop()
		if !strings.Contains(r.log.String(), `from="another node"`) {
			t.Error("the segment has not come from the source")
		}
		promoted, _ := promote(t, r.dir)
		wantJobs(t, promoted, 300)
	})
}

func TestNoRepairComesFromAnotherLog(t *testing.T) {
	simulate(t, func(t *testing.T) {
		source := newSite(t)
		source.stop()
		older := copyTree(t, source.options.Dir)
		source.start()
		r := newStandby(source)
		source.send(300)
		r.catchUp()
		r.stop()
		source.stop()
		time.Sleep(time.Minute)
		source.options.Dir = older
		source.start()
		source.send(400)
		removeSegment(t, r.dir, testSegmentBytes)
		startStandby(source, r.dir).failsWith("it has another log")
	})
}

// segmentVersions sets the format version of all segments in a directory, unless it is 0, and returns the versions.
func segmentVersions(t *testing.T, dir string, version uint32) (versions []uint32) {
	names, err := filepath.Glob(filepath.Join(dir, "log", "*.log"))
	must(t, err)
	for _, name := range names {
		b, err := os.ReadFile(name)
		must(t, err)
		if version != 0 {
			binary.LittleEndian.PutUint64(b[8:], uint64(version)) // with a checksum of zero
			binary.LittleEndian.PutUint32(b[12:], codec.Checksum(0, b[:mmaplog.FirstPosition]))
			must(t, os.WriteFile(name, b, 0o600))
		}
		versions = append(versions, binary.LittleEndian.Uint32(b[8:]))
	}
	return versions
}

func TestFollowsItsSourceIntoANewFormat(t *testing.T) {
	for _, behind := range []int{0, 200} {
		t.Run("", func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				source, r := filledStandby(t)
				r.stop()
				source.send(behind)
				source.stop()
				segmentVersions(t, source.options.Dir, codec.NewestFormat-1)
				segmentVersions(t, r.dir, codec.NewestFormat-1)
				source.start()
				source.send(100) // fills the old segment
				for range 2 {
					r = startStandby(source, r.dir)
					r.catchUp()
					r.stop()
				}
				theirs, ours := segmentVersions(t, source.options.Dir, 0), segmentVersions(t, r.dir, 0)
				if spare := len(theirs) - 1; theirs[spare-1] != codec.NewestFormat {
					t.Fatalf("the source has not begun a segment of the new format: %v", theirs)
				}
				for i := range theirs {
					if ours[i] < theirs[i] || ours[0] == codec.NewestFormat {
						t.Fatalf("the source's segments have the versions %v, and the standby's %v", theirs, ours)
					}
				}
				promoted, _ := promote(t, r.dir)
				wantJobs(t, promoted, 400+behind)
			})
		})
	}
}

func TestSourceRefusesToMoveToADamagedStandby(t *testing.T) {
	simulate(t, func(t *testing.T) {
		source, r := filledStandby(t)
		r.damage.setClosed(true) // unlike real damage, it is not repaired at once
		time.Sleep(2 * time.Second)
		if err := Move(t.Context(), source.Client, protocol.MoveRequest{}); err == nil || !strings.Contains(err.Error(), "no intact standby") {
			t.Fatalf("the move returned %v", err)
		}
		source.send(1)
	})
}
