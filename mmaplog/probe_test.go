package mmaplog

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// The first start measures and writes down what it chose; later starts keep it, a forced mode does not
// change it, and a file that makes no sense is replaced.
func TestProbe(t *testing.T) {
	o := Options{Dir: t.TempDir(), IO: IOAuto, SegmentBytes: minSegmentBytes, RingBytes: minRingBytes, Logger: quietLogger()}
	r, _ := open(t, o)
	f := r.Recovery()
	if f.IO != IOStaged && f.IO != IOMapped || !strings.Contains(f.IOWhy, "flushes/s") {
		t.Fatalf("%+v", f)
	}
	r.Close()
	path := filepath.Join(o.Dir, ioName)
	first, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("%s", first)

	for _, mode := range []IOMode{IOMapped, IOStaged, IOAuto} {
		o.IO = mode
		r, _ := open(t, o)
		if got := r.Recovery(); mode != IOAuto && got.IO != mode || mode == IOAuto && got.IOWhy != f.IOWhy {
			t.Fatalf("%s: %+v", mode, got)
		}
		r.Close()
		if again, _ := os.ReadFile(path); string(again) != string(first) {
			t.Fatalf("%s changed the file: %s", mode, again)
		}
	}
	if err := os.WriteFile(path, []byte("{"), 0o644); err != nil {
		t.Fatal(err)
	}
	r, _ = open(t, o)
	r.Close()
	if again, _ := os.ReadFile(path); !strings.Contains(string(again), `"mode"`) {
		t.Fatalf("%s", again)
	}
	names, _ := osFS{}.ReadDir(filepath.Join(o.Dir, logDirName))
	for _, name := range names {
		if strings.HasSuffix(name, tmpSuffix) {
			t.Errorf("%s was left", name)
		}
	}
}

// A result that an earlier version wrote, which knew no small flushes, is honoured and kept.
func TestProbeOfAnEarlierVersion(t *testing.T) {
	for _, mode := range []IOMode{IOMapped, IOStaged} {
		o := Options{Dir: t.TempDir(), IO: IOAuto, SegmentBytes: minSegmentBytes, RingBytes: minRingBytes, Logger: quietLogger()}
		path := filepath.Join(o.Dir, ioName)
		written := fmt.Sprintf(`{
  "mode": %q,
  "stagedMBs": 812.4,
  "mappedMBs": 799.9,
  "chunksEach": 64
}
`, mode)
		if err := os.WriteFile(path, []byte(written), 0o644); err != nil {
			t.Fatal(err)
		}
		r, _ := open(t, o)
		const why = "probe: staged 812 MB/s, mapped 800 MB/s, 64 chunks of 1 MiB each, flushed one by one"
		if got := r.Recovery(); got.IO != mode || got.IOWhy != why {
			t.Errorf("%s: %+v", mode, got)
		}
		r.Close()
		if again, _ := os.ReadFile(path); string(again) != written {
			t.Errorf("%s: the file became %s", mode, again)
		}
	}
}

// Small flushes decide, and neither a small difference nor a disturbance decides how a directory is written for its
// whole life: in doubt it is staged.
func TestJudgeProbe(t *testing.T) {
	rounds := func(ms ...time.Duration) (list []time.Duration) {
		for _, m := range ms {
			list = append(list, m*time.Millisecond)
		}
		return list
	}
	hundred := rounds(100, 100, 100, 100, 100, 100, 100, 100)
	same := probeTimes{hundred, hundred}
	for name, c := range map[string]struct {
		staged, mapped probeTimes
		want           IOMode
	}{
		"alike":                                 {same, same, IOStaged},
		"mapped lost before the large ones":     {probeTimes{small: hundred}, probeTimes{small: hundred}, IOStaged},
		"mapped is 5 % faster":                  {same, probeTimes{rounds(95, 95, 95, 95, 95, 95, 95, 95), hundred}, IOStaged},
		"mapped is 20 % faster in small ones":   {same, probeTimes{rounds(80, 80, 80, 80, 80, 80, 80, 80), hundred}, IOMapped},
		"and 8 % slower in large ones":          {same, probeTimes{rounds(80, 80, 80, 80, 80, 80, 80, 80), rounds(108, 108, 108, 108, 108, 108, 108, 108)}, IOMapped},
		"and 20 % slower in large ones":         {same, probeTimes{rounds(80, 80, 80, 80, 80, 80, 80, 80), rounds(120, 120, 120, 120, 120, 120, 120, 120)}, IOStaged},
		"mapped is faster in large ones only":   {same, probeTimes{hundred, rounds(50, 50, 50, 50, 50, 50, 50, 50)}, IOStaged},
		"mapped halves small flushes":           {same, probeTimes{rounds(200, 200, 200, 200, 200, 200, 200, 200), hundred}, IOStaged},
		"mapped was disturbed":                  {same, probeTimes{rounds(900, 900, 80, 80, 80, 80, 80, 80), rounds(900, 900, 900, 100, 100, 100, 100, 100)}, IOMapped},
		"staged was disturbed, for half of it":  {probeTimes{rounds(500, 500, 500, 500, 100, 100, 100, 100), hundred}, same, IOStaged},
		"both were, at different times":         {probeTimes{rounds(90, 300, 100, 250, 90, 400, 100, 120), hundred}, probeTimes{rounds(200, 90, 300, 100, 110, 90, 100, 200), hundred}, IOStaged},
		"both were, and mapped is faster still": {probeTimes{rounds(100, 300, 300, 100, 900, 100, 100, 100), hundred}, probeTimes{rounds(60, 180, 170, 60, 500, 60, 300, 60), hundred}, IOMapped},
	} {
		if p := judgeProbe(c.staged, c.mapped); p.Mode != c.want {
			t.Errorf("%s: %s", name, p)
		}
	}
}
