package mmaplog

import (
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// probeResult is the content of the file <Dir>/io: the measurements of the directory's first start, and the I/O mode
// that it chose. The file is kept so that the mode does not change between starts. Delete it after moving the directory
// to another machine.
type probeResult struct {
	Mode          IOMode  `json:"mode"`
	StagedFlushes float64 `json:"stagedFlushes,omitempty"` // small flushes per second; 0 in older files
	MappedFlushes float64 `json:"mappedFlushes,omitempty"`
	Staged        float64 `json:"stagedMBs"` // MB/s in flushed chunks of 1 MiB
	Mapped        float64 `json:"mappedMBs"`
	Chunks        int     `json:"chunksEach"` // 0 if the small flushes decided
}

func (p probeResult) String() string {
	var parts []string
	if p.StagedFlushes > 0 {
		parts = append(parts, fmt.Sprintf("staged %.0f, mapped %.0f flushes/s of a few kB", p.StagedFlushes, p.MappedFlushes))
	}
	if p.Chunks > 0 {
		parts = append(parts, fmt.Sprintf("staged %.0f MB/s, mapped %.0f MB/s, %d chunks of 1 MiB each, flushed one by one",
			p.Staged, p.Mapped, p.Chunks))
	}
	return "probe: " + strings.Join(parts, "; ")
}

const (
	probeChunk  = 1 << 20
	probeChunks = 4 // per round
	probeRounds = 16
	// On a slow disk, the probe stops after probeTime, provided that it has run minRounds.
	minRounds = 5
	probeTime = 1500 * time.Millisecond // for each write size

	// clearGain is how much faster mapped I/O must be for small flushes to be chosen. A smaller difference may be
	// noise. Staged I/O is then the better choice, because it uses less CPU time and a stalled disk cannot stop the
	// process.
	clearGain = 1.1
	// mappedShare is the fraction of the staged speed that mapped I/O must reach for large flushes.
	mappedShare = 0.9
)

// The sizes, in bytes, that one round writes and flushes. Like real batches, the small ones are not page-aligned.
var (
	smallWrites = []int{3_000, 15_000, 3_000, 15_000, 3_000, 15_000, 3_000, 15_000}
	largeWrites = slices.Repeat([]int{probeChunk}, probeChunks)
)

// chooseIO selects the I/O mode. It uses the mode in the options, or else the saved result of the probe, or else runs
// the probe. A file system that is unsuitable for mappings always gets staged I/O.
func (l *Log) chooseIO() error {
	set := func(mode IOMode, why string) error {
		l.mode, l.recovery.IO, l.recovery.IOWhy = mode, mode, why
		return nil
	}
	if l.o.IO == IOStaged {
		return set(IOStaged, "forced")
	}
	if l.traits.StagedOnly {
		if l.o.IO == IOMapped {
			l.o.Logger.Warn("using staged I/O instead of mapped: "+
				"on this file system, writes through mmap can run out of space or hang",
				slog.String("dir", l.dir))
		}
		return set(IOStaged, "required on this file system")
	}
	if err := l.tryMapping(); NoMapping(err) {
		if l.o.IO == IOMapped {
			return fmt.Errorf("mmaplog: the file system of %s does not support mmap (%w): use --io staged", l.dir, err)
		}
		return set(IOStaged, "the file system does not support mmap")
	}
	if l.o.IO == IOMapped {
		return set(IOMapped, "forced")
	}
	path := filepath.Join(l.o.Dir, ioName)
	if p, err := l.readProbe(path); err == nil {
		return set(p.Mode, p.String())
	} else if !os.IsNotExist(err) {
		l.o.Logger.Warn("the result of the io probe cannot be used; probing again", slog.String("file", path), slog.Any("error", err))
	}
	p, err := l.probe()
	if err == nil {
		err = l.writeProbe(path, p)
	}
	if IsShortage(err) {
		return set(IOStaged, "no room for a probe")
	}
	if err != nil {
		return fmt.Errorf("mmaplog: io probe: %w", err)
	}
	l.o.Logger.Info("io mode chosen", slog.String("mode", string(p.Mode)), slog.String("figures", p.String()))
	return set(p.Mode, p.String())
}

// tryMapping briefly maps a small file, to test whether the file system supports mappings. The caller ignores other
// errors, because later operations will report them.
func (l *Log) tryMapping() error {
	path := filepath.Join(l.dir, "map"+tmpSuffix) // after a crash, the next start removes it
	f, err := l.o.FS.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	defer l.o.FS.Remove(path)
	defer f.Close()
	if err := f.Allocate(0, pageBytes); err != nil {
		return err
	}
	m, err := f.Map()
	if err != nil {
		return err
	}
	return m.Unmap()
}

func (l *Log) readProbe(path string) (p probeResult, err error) {
	f, err := l.o.FS.OpenFile(path, os.O_RDONLY, 0)
	if err != nil {
		return p, err
	}
	defer f.Close()
	b, err := io.ReadAll(io.NewSectionReader(f, 0, 4<<10))
	if err == nil {
		err = json.Unmarshal(b, &p)
	}
	if err == nil && p.Mode != IOMapped && p.Mode != IOStaged {
		err = fmt.Errorf("unknown mode %q", p.Mode)
	}
	return p, err
}

func (l *Log) writeProbe(path string, p probeResult) error {
	b, err := json.MarshalIndent(p, "", "  ")
	if err != nil {
		return err
	}
	fs, tmp := l.o.FS, path+tmpSuffix
	f, err := fs.OpenFile(tmp, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(append(b, '\n'), 0)
	if err == nil {
		err = f.Sync()
	}
	if closeErr := f.Close(); err == nil {
		err = closeErr
	}
	if err == nil {
		err = fs.Rename(tmp, path)
	}
	if err != nil {
		return err
	}
	return fs.SyncDir(l.o.Dir)
}

// probe writes and flushes the same bytes in both I/O modes. It alternates in short rounds, so that other disk activity
// affects both equally. It stops as soon as mapped I/O can no longer win, which keeps most first starts short.
func (l *Log) probe() (probeResult, error) {
	round := sum(smallWrites) + sum(largeWrites)
	feeders := map[IOMode]feeder{}
	for _, mode := range []IOMode{IOStaged, IOMapped} {
		path := filepath.Join(l.dir, "probe-"+string(mode)+tmpSuffix) // after a crash, the next start removes it
		f, err := l.o.FS.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
		if err != nil {
			return probeResult{}, err
		}
		defer l.o.FS.Remove(path)
		size := (round*probeRounds + pageBytes - 1) / pageBytes * pageBytes
		if err := f.Allocate(0, size); err != nil {
			f.Close()
			return probeResult{}, err
		}
		if feeders[mode], err = l.newFeeder(mode, f, path, size); err != nil {
			return probeResult{}, err
		}
		defer feeders[mode].close()
	}
	bytes := make([]byte, probeChunk)
	for i := range bytes {
		bytes[i] = byte(i*7 + i>>8)
	}
	modes, took := []IOMode{IOStaged, IOMapped}, map[IOMode]*probeTimes{IOStaged: {}, IOMapped: {}}
	staged, mapped := took[IOStaged], took[IOMapped]
	off := int64(0)
	// rounds measures writes of the given sizes until there are enough results, or decided reports true.
	rounds := func(sizes []int, results func(*probeTimes) *[]time.Duration, decided func() bool) error {
		began := time.Now()
		for n := 0; n < probeRounds && (n < minRounds || time.Since(began) < probeTime) && !decided(); n++ {
			for _, mode := range modes {
				d, err := timeWrites(feeders[mode], bytes, sizes, off)
				if err != nil {
					return err
				}
				list := results(took[mode])
				*list = append(*list, d)
			}
			off += sum(sizes)
			slices.Reverse(modes)
		}
		return nil
	}
	lost := func() bool { return (len(staged.small)-smallGains(*staged, *mapped))*4 > probeRounds }
	err := rounds(smallWrites, func(t *probeTimes) *[]time.Duration { return &t.small }, lost)
	if err == nil {
		err = rounds(largeWrites, func(t *probeTimes) *[]time.Duration { return &t.large }, lost)
	}
	if err != nil {
		return probeResult{}, err
	}
	return judgeProbe(*staged, *mapped), nil
}

// probeTimes holds the duration of each round of smallWrites and of largeWrites.
type probeTimes struct{ small, large []time.Duration }

// judgeProbe chooses mapped I/O if it was clearly faster for small flushes, which are a broker's most common kind, and
// not much slower for large ones. It must win three quarters of the rounds, each against the adjacent staged round.
// That rule keeps the result repeatable on a busy machine.
func judgeProbe(staged, mapped probeTimes) probeResult {
	perSecond := func(what float64, rounds []time.Duration) float64 { return what / median(rounds).Seconds() }
	p := probeResult{
		Mode:          IOStaged,
		StagedFlushes: perSecond(float64(len(smallWrites)), staged.small),
		MappedFlushes: perSecond(float64(len(smallWrites)), mapped.small),
		Chunks:        len(largeWrites) * len(staged.large),
	}
	if p.Chunks == 0 {
		return p
	}
	p.Staged = perSecond(float64(sum(largeWrites))/1e6, staged.large)
	p.Mapped = perSecond(float64(sum(largeWrites))/1e6, mapped.large)
	if smallGains(staged, mapped)*4 >= len(staged.small)*3 && p.Mapped >= p.Staged*mappedShare {
		p.Mode = IOMapped
	}
	return p
}

// smallGains counts the rounds of small flushes in which mapped was clearly faster.
func smallGains(staged, mapped probeTimes) (n int) {
	for i := range staged.small {
		if staged.small[i].Seconds() >= mapped.small[i].Seconds()*clearGain {
			n++
		}
	}
	return n
}

// median returns the median duration, but at least 1 ns.
func median(rounds []time.Duration) time.Duration {
	return max(slices.Sorted(slices.Values(rounds))[len(rounds)/2], 1)
}

func sum(sizes []int) (n int64) {
	for _, size := range sizes {
		n += int64(size)
	}
	return n
}

// timeWrites writes and flushes pieces of these sizes from off on, and returns how long that took.
func timeWrites(f feeder, bytes []byte, sizes []int, off int64) (time.Duration, error) {
	began := time.Now()
	if _, err := f.populateTo(off + sum(sizes)); err != nil {
		return 0, err
	}
	for _, size := range sizes {
		end := off + int64(size)
		if err := f.write(bytes[:size], off); err != nil {
			return 0, err
		}
		if err := f.sync(off, end); err != nil {
			return 0, err
		}
		off = end
	}
	return time.Since(began), nil
}
