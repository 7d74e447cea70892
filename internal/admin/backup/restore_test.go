package backup

import (
	"archive/tar"
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/storage/journal"
)

func init() { waitForEpoch = func(*restorer) error { return nil } }

func TestRestoreWaitsForALaterEpoch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &restorer{ctx: t.Context(), began: time.Now()}
		must(t, r.awaitEpoch())
		if before, after := journal.EpochAt(r.began), journal.EpochAt(time.Now()); after < before+2 {
			t.Errorf("the restore began in epoch %d, and ended in epoch %d", before, after)
		}
	})
}

// small is a backup of a broker with a few messages, as a directory and as a stream.
func small(t *testing.T) (dir string, stream []byte) {
	t.Helper()
	r := start(t, t.TempDir())
	if err := r.CreateTopicWith(within(t), "t", client.TopicOptions{Queues: 1}); err != nil {
		t.Fatal(err)
	}
	r.send("a", "b", "c")
	if _, err := r.engine.Snapshot(); err != nil {
		t.Fatal(err)
	}
	dir = t.TempDir()
	if _, err := ToDirectory(within(t), r.Client, dir, Options{}); err != nil {
		t.Fatal(err)
	}
	var b bytes.Buffer
	if _, err := ToStream(within(t), r.Client, &b, Options{}); err != nil {
		t.Fatal(err)
	}
	r.stop()
	return dir, b.Bytes()
}

// entries are the files of a tar stream.
func entries(t *testing.T, stream []byte) (heads []tar.Header, bodies [][]byte) {
	t.Helper()
	for in := tar.NewReader(bytes.NewReader(stream)); ; {
		h, err := in.Next()
		if err == io.EOF {
			return heads, bodies
		}
		if err != nil {
			t.Fatal(err)
		}
		body, err := io.ReadAll(in)
		if err != nil {
			t.Fatal(err)
		}
		heads, bodies = append(heads, *h), append(bodies, body)
	}
}

func packed(t *testing.T, heads []tar.Header, bodies [][]byte) []byte {
	t.Helper()
	var b bytes.Buffer
	out := tar.NewWriter(&b)
	for i := range heads {
		if err := out.WriteHeader(&heads[i]); err != nil {
			t.Fatal(err)
		}
		if _, err := out.Write(bodies[i]); err != nil {
			t.Fatal(err)
		}
	}
	if err := out.Close(); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

// names lists all that is below a directory.
func names(t *testing.T, dir string) (list []string) {
	t.Helper()
	if err := filepath.WalkDir(dir, func(path string, _ os.DirEntry, err error) error {
		if path != dir {
			list = append(list, path[len(dir)+1:])
		}
		return err
	}); err != nil {
		t.Fatal(err)
	}
	return list
}

func TestStreamIsRestored(t *testing.T) {
	t.Parallel()
	_, stream := small(t)
	data := t.TempDir()
	if _, err := FromStream(within(t), bytes.NewReader(stream), data, nil); err != nil {
		t.Fatal(err)
	}
	if info, err := os.Stat(filepath.Join(data, keyName)); err != nil || info.Mode() != 0o600 {
		t.Errorf("the key: %v, %v", info, err)
	}
	if got := start(t, data).drain("g"); len(got) != 3 {
		t.Errorf("%d messages, want 3", len(got))
	}
}

// TestBadStreams: of a stream that is not whole, or that somebody has changed, nothing is restored, and nothing is
// written anywhere else.
func TestBadStreams(t *testing.T) {
	t.Parallel()
	_, stream := small(t)
	heads, bodies := entries(t, stream)
	last := len(heads) - 1
	add := func(h tar.Header, body string) []byte {
		h.Size, h.Mode = int64(len(body)), 0o600
		return packed(t, append([]tar.Header{h}, heads...), append([][]byte{[]byte(body)}, bodies...))
	}
	damaged := bytes.Clone(stream)
	damaged[bytes.Index(damaged, []byte("b\n\x00"))] ^= 1
	cases := map[string]struct {
		stream []byte
		says   string
	}{
		"climbs":            {add(tar.Header{Name: "../outside"}, "x"), "not the name of a backup file"},
		"climbs inside":     {add(tar.Header{Name: "log/../../outside"}, "x"), "not the name of a backup file"},
		"absolute":          {add(tar.Header{Name: "/tmp/outside"}, "x"), "not the name of a backup file"},
		"another file":      {add(tar.Header{Name: "log/x.log"}, "x"), "not the name of a backup file"},
		"a link":            {add(tar.Header{Name: "snapshots/00000000000000000001.snap", Typeflag: tar.TypeSymlink, Linkname: "../../outside"}, ""), "not a regular file"},
		"one more":          {add(tar.Header{Name: "snapshots/00000000000000000001.snap"}, "x"), "lists"},
		"twice":             {packed(t, append(heads[:1:1], heads...), append(bodies[:1:1], bodies...)), "twice"},
		"one byte":          {damaged, "checksum"},
		"no manifest":       {packed(t, heads[:last], bodies[:last]), "ends without backup.json"},
		"one is missing":    {packed(t, heads[1:], bodies[1:]), "lacks receipt.key"},
		"cut off":           {stream[:len(stream)/2], "cut off"},
		"empty":             {nil, "ends without backup.json"},
		"something else":    {bytes.Repeat([]byte("no tar "), 1000), "is not a backup"},
		"a name that is \"": {add(tar.Header{Name: "log"}, "x"), "not the name of a backup file"},
	}
	for name, c := range cases {
		top := t.TempDir()
		data := filepath.Join(top, "data")
		_, err := FromStream(within(t), bytes.NewReader(c.stream), data, nil)
		if err == nil || !strings.Contains(err.Error(), c.says) {
			t.Errorf("%s: %v, want %q", name, err, c.says)
		}
		if left := names(t, top); len(left) != 2 || left[1] != filepath.Join("data", lockName) {
			t.Errorf("%s: it leaves %v", name, left)
		}
	}
}

func TestRestoreRefuses(t *testing.T) {
	t.Parallel()
	dir, _ := small(t)
	data := t.TempDir()
	if err := os.WriteFile(filepath.Join(data, "notes"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := FromDirectory(within(t), dir, data, nil); !errors.Is(err, ErrNotEmpty) {
		t.Errorf("a directory with a file: %v", err)
	}
	if _, err := FromDirectory(within(t), t.TempDir(), t.TempDir(), nil); err == nil || !strings.Contains(err.Error(), "there is no backup") {
		t.Errorf("a directory without a backup: %v", err)
	}
	m, err := readManifest(pathIn(dir, manifestName))
	if err != nil {
		t.Fatal(err)
	}
	m.Time = time.Now().Add(time.Hour) // fencing tokens would be given out twice
	if err := os.WriteFile(pathIn(dir, manifestName), m.encode(), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := FromDirectory(within(t), dir, t.TempDir(), nil); err == nil || !strings.Contains(err.Error(), "clock") {
		t.Errorf("a clock that is late: %v", err)
	}
	m.Format = format + 1
	if err := os.WriteFile(pathIn(dir, manifestName), m.encode(), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := FromDirectory(within(t), dir, t.TempDir(), nil); err == nil || !strings.Contains(err.Error(), "newer") {
		t.Errorf("a newer format: %v", err)
	}
}

func TestReadersLeaveTheCommitOfARunningBackupAlone(t *testing.T) {
	t.Parallel()
	dir, _ := small(t)
	m, err := readManifest(pathIn(dir, manifestName))
	must(t, err)
	m.Time = time.Time{} // the fake clock is behind the real one
	must(t, os.WriteFile(pathIn(dir, manifestName), m.encode(), 0o600))
	for name, read := range map[string]func(*testing.T) (*Manifest, error){
		"verify":  func(t *testing.T) (*Manifest, error) { return Verify(t.Context(), dir, nil) },
		"restore": func(t *testing.T) (*Manifest, error) { return FromDirectory(t.Context(), dir, t.TempDir(), nil) },
	} {
		synctest.Test(t, func(t *testing.T) {
			lock, err := lockDirectory(dir)
			must(t, err)
			if _, err := read(t); err != nil {
				t.Errorf("%s while a backup copies files: %v", name, err)
			}
			must(t, os.Rename(pathIn(dir, manifestName), pathIn(dir, nextName)))
			if _, err := read(t); err == nil || !strings.Contains(err.Error(), "in use by another leasemq") {
				t.Errorf("%s while a backup is stuck in its commit: %v", name, err)
			}
			if _, err := os.Stat(pathIn(dir, nextName)); err != nil {
				t.Errorf("%s has changed the directory of a running backup: %v", name, err)
			}
			time.AfterFunc(time.Second, func() { os.Rename(pathIn(dir, nextName), pathIn(dir, manifestName)) })
			if _, err := read(t); err != nil {
				t.Fatalf("%s while a backup commits: %v", name, err)
			}
			must(t, os.Rename(pathIn(dir, manifestName), pathIn(dir, nextName)))
			must(t, lock.Close())
			if _, err := read(t); err != nil {
				t.Errorf("%s after the backup was interrupted: %v", name, err)
			}
		})
	}
}

func TestReadersFollowABackupThatReplacesTheirFiles(t *testing.T) {
	t.Parallel()
	r := start(t, t.TempDir())
	must(t, r.CreateTopicWith(within(t), "t", client.TopicOptions{Queues: 1}))
	dir, sent := t.TempDir(), 0
	sentBy := map[uint32]int{} // by the checksum of a backup's last record
	update := func() {
		for range 70 {
			r.send(strconv.Itoa(sent))
			sent++
		}
		_, err := r.engine.Snapshot()
		must(t, err)
		report, err := ToDirectory(within(t), r.Client, dir, Options{})
		must(t, err)
		sentBy[report.LastCRC] = sent
	}
	// updateAt returns a callback that updates the backup once, while the reader is in the given file.
	updateAt := func(file int) func(Progress) {
		return func(p Progress) {
			if p.Files == file {
				file = -1
				update()
			}
		}
	}
	update()
	update()
	for file := range 4 {
		if _, err := Verify(within(t), dir, updateAt(file)); err != nil {
			t.Errorf("verify, with a backup during file %d: %v", file, err)
		}
		data := t.TempDir()
		m, err := FromDirectory(within(t), dir, data, updateAt(file))
		if err != nil {
			t.Fatalf("restore, with a backup during file %d: %v", file, err)
		}
		logs, _ := filepath.Glob(filepath.Join(data, "log", "*"))
		snapshots, _ := filepath.Glob(filepath.Join(data, "snapshots", "*"))
		if got := len(logs) + len(snapshots) + 1; got != len(m.Files) {
			t.Errorf("the restore has left %d files of a backup with %d", got, len(m.Files))
		}
		restored := start(t, data)
		if got := len(restored.drain("g")); got != sentBy[m.LastCRC] {
			t.Errorf("the restored broker has %d messages, want %d", got, sentBy[m.LastCRC])
		}
		restored.stop()
	}
}

// TestInterruptedRestore: what a restore leaves that was killed is no reason to refuse the next one, at whatever step
// it was.
func TestInterruptedRestore(t *testing.T) {
	t.Parallel()
	dir, _ := small(t)
	for step := range 4 {
		data := t.TempDir()
		if _, err := FromDirectory(within(t), dir, data, nil); err != nil {
			t.Fatal(err)
		}
		restoring := filepath.Join(data, restoringName)
		if err := os.Mkdir(restoring, 0o755); err != nil {
			t.Fatal(err)
		}
		for _, name := range []string{keyName, "snapshots", "log"}[:step] {
			if err := os.Rename(filepath.Join(data, name), filepath.Join(restoring, name)); err != nil {
				t.Fatal(err)
			}
		}
		_, err := FromDirectory(within(t), dir, data, nil)
		if whole := step == 0; whole != errors.Is(err, ErrNotEmpty) || !whole && err != nil {
			t.Errorf("step %d: %v", step, err)
		}
	}
}

// Without "log-was-cut", a broker assumes that no client knows of newer records than the log has.
func TestRestoredLogNeverAppearsWithoutItsMark(t *testing.T) {
	dir, _ := small(t)
	data := filepath.Join(t.TempDir(), "new", "data")
	exists := func(name string) bool { _, err := os.Stat(filepath.Join(data, name)); return err == nil }
	var interrupted []string
	check := func() {
		if exists("log") && !exists("log-was-cut") {
			t.Error("the data directory has a log, but no file log-was-cut")
		}
		if !exists(keyName) {
			interrupted = append(interrupted, copyTree(t, data))
		}
	}
	afterStep = check
	defer func() { afterStep = func() {} }()
	_, err := FromDirectory(within(t), dir, data, nil)
	must(t, err)
	check()
	afterStep = func() {}
	for step, data := range interrupted {
		if !Unfinished(data) {
			t.Errorf("step %d: a broker would start on the unfinished restore", step)
		}
		if _, err := FromDirectory(within(t), dir, data, nil); err != nil {
			t.Errorf("step %d: the restore cannot be repeated: %v", step, err)
		}
	}
}

func TestFirstBackupCanBeRepeatedAfterItFailedToMarkItsDirectory(t *testing.T) {
	t.Parallel()
	b, dir := start(t, t.TempDir()), t.TempDir()
	tmp := filepath.Join(dir, partName+tmpMark)
	if err := os.MkdirAll(filepath.Join(tmp, "obstacle"), 0o700); err != nil {
		t.Fatal(err)
	}
	if _, err := ToDirectory(within(t), b.Client, dir, Options{}); err == nil || errors.Is(err, ErrNotEmpty) {
		t.Fatalf("the backup ended with %v, want a failure to write %s", err, partName)
	}
	// A power cut at that point leaves the temporary file.
	if err := errors.Join(os.RemoveAll(tmp), os.WriteFile(tmp, []byte("{"), 0o600)); err != nil {
		t.Fatal(err)
	}
	if _, err := ToDirectory(within(t), b.Client, dir, Options{}); err != nil {
		t.Fatal(err)
	}
	if _, err := Verify(within(t), dir, nil); err != nil {
		t.Error(err)
	}
}

func TestBackupRefuses(t *testing.T) {
	t.Parallel()
	dir, _ := small(t)
	other := start(t, t.TempDir())
	if _, err := ToDirectory(within(t), other.Client, dir, Options{}); err == nil || !strings.Contains(err.Error(), "another broker") {
		t.Errorf("a directory with the backup of another broker: %v", err)
	}
	if _, err := Verify(within(t), dir, nil); err != nil {
		t.Errorf("the backup that was there: %v", err)
	}
	full := t.TempDir()
	if err := os.WriteFile(filepath.Join(full, "notes"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := ToDirectory(within(t), other.Client, full, Options{}); !errors.Is(err, ErrNotEmpty) {
		t.Errorf("a directory with other files: %v", err)
	}
}
