package actionlog

import (
	"bytes"
	"encoding/json"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
	"unicode/utf8"

	"github.com/leasemq/leasemq/internal/system/logline"
	"github.com/leasemq/leasemq/internal/testing/logtest"
)

func open(t *testing.T, o Options) *Log {
	if o.Dir == "" {
		o.Dir = filepath.Join(t.TempDir(), "actions")
	}
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	l := Open(o)
	t.Cleanup(l.Close)
	return l
}

func release(conn uint64, offset int) Entry {
	return Entry{
		Time: time.Now(), Action: "lease release", Result: Done, Topic: "orders", Group: "billing", Messages: 1, Names: fmt.Sprintf("0/%d", offset),
		Session: 1<<60 + 1, Consumer: "worker-2", Client: "leasemq by ada at desk-2", Address: "10.0.0.7:5", Conn: conn,
	}
}

// all reads the whole log, page by page.
func all(t *testing.T, l *Log, f Filter, most int) (list []Entry, damaged int) {
	t.Helper()
	for from := uint64(0); ; {
		p, err := l.Page(f, from, most)
		if err != nil {
			t.Fatal(err)
		}
		list, damaged = append(list, p.Entries...), damaged+p.Damaged
		if from = p.Next; from == 0 {
			return list, damaged
		}
	}
}

func TestEntriesOutliveARestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := open(t, Options{})
		x := release(1, 41)
		l.Note(x)
		if got, _ := all(t, l, Filter{}, 10); len(got) != 1 || got[0].Names != "0/41" {
			t.Errorf("before it is written: %+v", got)
		}
		time.Sleep(time.Second)
		l.Note(release(2, 42))
		time.Sleep(time.Second)
		l.Abort()
		l = open(t, l.o)
		got, damaged := all(t, l, Filter{}, 1)
		if len(got) != 2 || damaged != 0 || got[0].Names != "0/42" {
			t.Fatalf("after a kill: %+v, %d damaged", got, damaged)
		}
		x.Requests, x.Conn, got[1].Time = 1, 0, x.Time
		if got[1] != x {
			t.Errorf("%+v\nnot %+v", got[1], x)
		}
	})
}

// A program that takes back 10,000 messages a second, and one that acts each second, make few entries; every action is
// counted.
func TestManyActionsAreFewEntries(t *testing.T) {
	for _, every := range []time.Duration{100 * time.Microsecond, time.Second, 7 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			l := open(t, Options{})
			const length = 10 * time.Minute
			actions := 0
			for began := time.Now(); time.Since(began) < min(length, 50_000*every); actions++ {
				l.Note(release(1, actions))
				time.Sleep(every)
			}
			l.Close()
			entries, _ := all(t, l, Filter{}, 10)
			if len(entries) > 30 {
				t.Errorf("every %v: %d entries for %d actions", every, len(entries), actions)
			}
			requests, messages := 0, 0
			for _, x := range entries {
				requests, messages = requests+int(x.Requests), messages+int(x.Messages)
				if len(x.Names) > longText || x.ForMs > maxOpenTime.Milliseconds() {
					t.Errorf("%+v", x)
				}
			}
			if requests != actions || messages != actions || l.Lost() != 0 {
				t.Errorf("every %v: the entries have %d requests and %d messages, not %d; %d lost", every, requests, messages, actions, l.Lost())
			}
		})
	}
}

// Entries of one connection that differ stay apart, up to a number that no program passes by a hand-written command.
func TestKindsOfActions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := open(t, Options{})
		const topics = maxOpenPerSource + 50
		for i := range topics {
			l.Note(Entry{Time: time.Now(), Action: "topic create", Result: Done, Topic: fmt.Sprint("t", i), User: "ada", Conn: 1})
		}
		l.Note(Entry{Time: time.Now(), Action: "topic create", Result: "TOPIC_EXISTS", Topic: "t1", Conn: 2})
		l.Close()
		got, _ := all(t, l, Filter{}, 1000)
		named, rest := 0, uint32(0)
		for _, x := range got {
			if x.Result == Done && x.User != "ada" {
				t.Errorf("nobody has done it: %+v", x)
			}
			if x.Topic == "" {
				rest += x.Requests
			} else {
				named++
			}
		}
		if named != maxOpenPerSource+1 || rest != topics-maxOpenPerSource {
			t.Errorf("%d topics are named, %d are not", named, rest)
		}
		if one, _ := all(t, l, Filter{Topic: "t1"}, 1000); len(one) != 2 {
			t.Errorf("of one topic: %+v", one)
		}
	})
}

func TestFilesAreFewAndShort(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := open(t, Options{FileBytes: 10_000, Files: 3})
		const entries = 1000
		for i := range entries {
			l.Note(release(uint64(i), i))
			if i%5 == 0 {
				time.Sleep(time.Second)
			}
		}
		time.Sleep(time.Second)
		list, err := os.ReadDir(l.o.Dir)
		if err != nil || len(list) != 3 {
			t.Fatalf("%d files, %v", len(list), err)
		}
		for _, f := range list {
			if info, _ := f.Info(); info.Size() > 10_000+5*500 {
				t.Errorf("%s has %d bytes", f.Name(), info.Size())
			}
		}
		got, damaged := all(t, l, Filter{}, 7)
		if len(got) < 50 || len(got) >= entries || damaged != 0 {
			t.Fatalf("%d entries are left, %d damaged", len(got), damaged)
		}
		offsets := map[string]bool{}
		for i, x := range got {
			if offsets[x.Names] = true; i > 0 && x.Time.After(got[i-1].Time) {
				t.Errorf("entry %d is newer than the one before", i)
			}
		}
		for i := range got {
			if !offsets[fmt.Sprintf("0/%d", entries-1-i)] {
				t.Errorf("entry %d is missing between others", entries-1-i)
			}
		}
	})
}

// Entries that come between two pages change nothing about the second one.
func TestPagesWhileActionsCome(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := open(t, Options{FileBytes: 3000, Files: 100})
		note := func(i int) { l.Note(release(uint64(i), i)); time.Sleep(time.Second) }
		for i := range 50 {
			note(i)
		}
		next, seen := 49, 50
		for from := uint64(0); ; {
			p, err := l.Page(Filter{}, from, 7)
			if err != nil {
				t.Fatal(err)
			}
			for _, x := range p.Entries {
				if x.Names != fmt.Sprintf("0/%d", next) {
					t.Fatalf("%s came, not %d", x.Names, next)
				}
				next--
			}
			if from = p.Next; from == 0 {
				break
			}
			note(seen)
			seen++
		}
		if next != -1 {
			t.Errorf("the list ends before %d", next)
		}
	})
}

// Who asks for the last hour does not wait for the whole log to be read.
func TestOldPagesAreNotRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := open(t, Options{FileBytes: 3000, Files: 100})
		for i := range 100 {
			l.Note(release(uint64(i), i))
			time.Sleep(time.Minute)
		}
		f, pages, found := Filter{Since: time.Now().Add(-10 * time.Minute)}, 0, 0
		for from, more := uint64(0), true; more; pages++ {
			p, err := l.Page(f, from, 1000)
			if err != nil {
				t.Fatal(err)
			}
			found += len(p.Entries)
			from, more = p.Next, p.Next != 0
		}
		if all := len(fileNumbers(l.o.Dir)); found != 10 || pages > 3 || all < 6 {
			t.Errorf("%d entries on %d pages, of %d files", found, pages, all)
		}
	})
}

func TestDamagedLinesArePassedOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := open(t, Options{})
		for i := range 3 {
			l.Note(release(uint64(i), i))
			time.Sleep(time.Second)
		}
		l.Close()
		path := fileName(l.o.Dir, 1)
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		lines := bytes.SplitAfter(text, []byte("\n"))
		lines[1][20] = 0
		cut := len(text) - len(lines[2])/2 // the half of the last line that a crash has left
		if err := os.WriteFile(path, bytes.Join(lines, nil)[:cut], 0o644); err != nil {
			t.Fatal(err)
		}
		l = open(t, l.o)
		if got, damaged := all(t, l, Filter{}, 10); len(got) != 1 || damaged != 2 {
			t.Errorf("%+v, %d damaged", got, damaged)
		}
		l.Note(release(9, 9))
		time.Sleep(time.Second)
		if got, damaged := all(t, l, Filter{}, 10); len(got) != 2 || damaged != 2 || got[0].Names != "0/9" {
			t.Errorf("after another entry: %+v, %d damaged", got, damaged)
		}
		for _, mark := range []uint64{1, 1 << 63, 1<<32 | 7, 1<<64 - 1} { // of another log
			if _, err := l.Page(Filter{}, mark, 10); err != nil {
				t.Errorf("mark %x: %v", mark, err)
			}
		}
	})
}

// While the file cannot be written entries wait in memory, where they can be read. The newest stay, the others are
// counted, and one line says so.
func TestFileThatCannotBeWritten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out logtest.Buffer
		var room atomic.Bool
		l := open(t, Options{Logger: slog.New(slog.NewTextHandler(&out, nil)), Room: room.Load})
		const entries = maxQueued + 100
		for i := range entries {
			l.Note(release(uint64(i), i))
			time.Sleep(time.Second)
		}
		if got, _ := all(t, l, Filter{}, 10); len(got) != maxQueued || got[0].Names != fmt.Sprintf("0/%d", entries-1) {
			t.Errorf("%d entries, the newest %s", len(got), got[0].Names)
		}
		if _, err := os.Stat(l.o.Dir); !os.IsNotExist(err) {
			t.Errorf("there is a file: %v", err)
		}
		synctest.Wait()
		if n := strings.Count(out.String(), "cannot be written"); n != 1 || l.Lost() != 100 {
			t.Errorf("%d lost, %d lines: %s", l.Lost(), n, out.String())
		}
		room.Store(true)
		time.Sleep(retryAfter + time.Second)
		synctest.Wait()
		if !strings.Contains(out.String(), "is written again") || l.Written() != maxQueued {
			t.Errorf("%d written: %s", l.Written(), out.String())
		}
		if got, _ := all(t, l, Filter{}, 10); len(got) != maxQueued {
			t.Errorf("%d entries with room", len(got))
		}
	})
}

func TestTextsOfUsers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := open(t, Options{})
		hostile := "\"}\n{\"action\":\"x\"}\x1b[2J\x00\xff<script>" + strings.Repeat("é", 2000)
		l.Note(Entry{
			Time: time.Now(), Action: "topic purge", Result: Done, Topic: hostile, Group: hostile, Names: hostile, Consumer: hostile, Details: hostile, Error: hostile,
			Client: hostile, Address: hostile,
		})
		time.Sleep(time.Second)
		text, err := os.ReadFile(fileName(l.o.Dir, 1))
		if err != nil || bytes.Count(text, []byte("\n")) != 1 || len(text) > 12_000 || !json.Valid(text) {
			t.Fatalf("%d bytes, %v: %.200q", len(text), err, text)
		}
		got, damaged := all(t, l, Filter{}, 10)
		if len(got) != 1 || damaged != 0 {
			t.Fatalf("%+v, %d damaged", got, damaged)
		}
		for _, s := range []string{got[0].Topic, got[0].Client, got[0].Error} {
			if !strings.HasPrefix(s, "\"}\n{\"action\":\"x\"}\x1b[2J\x00\uFFFD<script>é") || !utf8.ValidString(s) || len(s) > longText {
				t.Errorf("%q", s)
			}
		}
	})
}

// A disk that hangs holds up neither who acts nor who asks.
func TestNobodyWaitsForTheDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := make(chan struct{})
		l := open(t, Options{Room: func() bool { <-disk; return true }})
		began := time.Now()
		l.Note(release(1, 1))
		time.Sleep(time.Second) // it is being written
		l.Note(release(2, 2))
		if got, _ := all(t, l, Filter{}, 10); len(got) != 2 || time.Since(began) != time.Second {
			t.Errorf("after %v: %+v", time.Since(began), got)
		}
		close(disk)
		time.Sleep(time.Second)
		if l.Written() != 2 {
			t.Errorf("%d entries are written", l.Written())
		}
	})
}

func TestEveryEntryIsLoggedOnceEvenOnAFullDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const entries = 20 // more than a Limiter lets through
		var lines logtest.Buffer
		logger := slog.New(logline.NewLimiter(slog.NewTextHandler(&lines, nil)))
		l := open(t, Options{Logger: logger, Room: func() bool { return false }})
		for conn := range uint64(entries) {
			l.Note(release(conn, 41))
		}
		time.Sleep(time.Minute)
		l.Close()
		const want = `action="lease release" result=done topic=orders group=billing messages=1 names=0/41 ` +
			`session=1152921504606846977 consumer=worker-2 client="leasemq by ada at desk-2" address=10.0.0.7:5 requests=1`
		if strings.Count(lines.String(), want) != entries {
			t.Errorf("the log has:\n%s", &lines)
		}
	})
}
