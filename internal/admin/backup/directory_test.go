package backup

import (
	"io"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
)

// backedUp is a broker with more than a segment of log, and a backup of it.
func backedUp(t *testing.T) (r *running, dir string) {
	t.Helper()
	r, dir = start(t, t.TempDir()), t.TempDir()
	must(t, r.CreateTopicWith(within(t), "t", client.TopicOptions{Queues: 1}))
	r.send(make([]string, 80)...)
	r.backUp(dir, Options{})
	return r, dir
}

func (r *running) backUp(dir string, o Options) *Report {
	r.t.Helper()
	report, err := ToDirectory(within(r.t), r.Client, dir, o)
	must(r.t, err)
	_, err = Verify(within(r.t), dir, nil)
	must(r.t, err)
	return report
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestDamagedFilesAreCopiedAgain(t *testing.T) {
	r, dir := backedUp(t)
	for _, name := range []string{"log/00000000000000000000.log", keyName} {
		for _, later := range []time.Duration{time.Hour, 0} { // by a program, and by the disk
			path := pathIn(dir, name)
			info, err := os.Stat(path)
			must(t, err)
			b, err := os.ReadFile(path)
			must(t, err)
			b[len(b)/2] ^= 1
			must(t, os.WriteFile(path, b, 0o600))
			must(t, os.Chtimes(path, time.Time{}, info.ModTime().Add(later)))
			if _, err := Verify(within(t), dir, nil); err == nil || !strings.Contains(err.Error(), "--check") {
				t.Errorf("%s: %v", name, err)
			}
			if got := r.backUp(dir, Options{Check: later == 0}).Damaged; !slices.Equal(got, []string{name}) {
				t.Errorf("%q are called damaged, want %s", got, name)
			}
		}
	}
}

func TestNewerBackupIsNotReplaced(t *testing.T) {
	r, dir := backedUp(t)
	older := copyTree(t, dir)
	r.send("a", "b", "c")
	interrupted := ""
	afterStep = func() {
		if _, err := os.Stat(pathIn(dir, partName)); err == nil && interrupted == "" {
			interrupted = copyTree(t, dir)
		}
	}
	defer func() { afterStep = func() {} }()
	newer := r.backUp(dir, Options{})

	restored := start(t, copyTree(t, older))
	for _, log := range []string{"shorter", "longer"} {
		if _, err := ToDirectory(within(t), restored.Client, dir, Options{}); err == nil || !strings.Contains(err.Error(), "holds newer data than this broker") {
			t.Fatalf("a %s log: %v", log, err)
		}
		restored.send(make([]string, 10)...)
	}
	if m, err := Verify(within(t), dir, nil); err != nil || m.Position != newer.Position {
		t.Errorf("the newer backup is %+v, %v", m, err)
	}
	restored.backUp(older, Options{})
	restored.backUp(interrupted, Options{}) // what is complete there is the older backup
}

func TestActionsTellHowBackupsEnded(t *testing.T) {
	r, _ := backedUp(t)
	full := writerFunc(func([]byte) (int, error) { return 0, io.ErrShortWrite })
	if _, err := ToStream(within(t), r.Client, full, Options{}); err == nil {
		t.Fatal("a backup that is not stored succeeds")
	}
	_, err := ToStream(within(t), r.Client, io.Discard, Options{})
	must(t, err)
	done := 0
	for x, err := range admin.Actions(within(t), r.Client, admin.ActionFilter{}) {
		must(t, err)
		if x.Name == "backup" && x.Error == "" {
			done += x.Requests
		}
	}
	if done != 2 {
		t.Errorf("%d backups are done, want 2", done)
	}
}
