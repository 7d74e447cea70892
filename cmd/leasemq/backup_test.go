package main

import (
	"bytes"
	"compress/gzip"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/testing/testwait"
)

// TestWorkersAfterARestore: a broker is lost and restored from a backup, and its clients go on. What they hold since
// then is theirs still, fencing tokens are greater than all that were given out, and a receipt of a message that is
// lost does not settle the one that has its place.
func TestWorkersAfterARestore(t *testing.T) {
	t.Parallel()
	const lease = 10 * time.Minute
	b, dir := startBroker(t, t.TempDir(), ""), t.TempDir()
	at(t, b, "", "topic", "create", "t", "--queues", "1")
	at(t, b, "before\nsince\nrestarted\n", "send", "--topic", "t")
	c := dial(t, b)
	s, before := popOne(t, c, "g", "t", lease)
	if _, err := c.ListTopics(within(t)); err != nil { // from here on the grant is in the log
		t.Fatal(err)
	}
	at(t, b, "", "backup", dir)

	since := popAgain(t, s, "t", lease)
	if _, err := c.ListTopics(within(t)); err != nil {
		t.Fatal(err)
	}
	b = restart(t, b)
	restarted := popAgain(t, s, "t", lease)
	at(t, b, "lost\n", "send", "--topic", "t")
	lost := popAgain(t, s, "t", lease)
	if err := b.Kill(); err != nil {
		t.Fatal(err)
	}

	data := filepath.Join(t.TempDir(), "data")
	if r := leasemq(t, nil, "restore", dir, "--data", data); r.code != exitOK || !strings.Contains(r.stdout, "leasemq broker --data "+data) {
		t.Fatalf("exit code %d: %s%s", r.code, r.stdout, r.stderr)
	}
	b = startBroker(t, data, b.Addr)
	at(t, b, "new\n", "send", "--topic", "t") // it gets the offset of the lost one
	results, err := s.Ack(within(t), before.Delivery, since.Delivery, restarted.Delivery, lost.Delivery)
	if err != nil && len(results) != 4 {
		t.Fatal(err)
	}
	for i, want := range []error{nil, nil, client.ErrStale, client.ErrStale} {
		if !errors.Is(results[i].Err, want) {
			t.Errorf("ack %d: %v, want %v", i, results[i].Err, want)
		}
	}
	for _, want := range []string{"restarted", "new"} {
		d := popAgain(t, s, "t", lease)
		if body, _ := d.Body(); string(body) != want || d.Token <= lost.Token || d.Token <= restarted.Token {
			t.Errorf("%q came with token %d, want %q with more than %d", body, d.Token, want, lost.Token)
		}
		if want == "new" && d.Offset != lost.Offset {
			t.Errorf("offset %d, want that of the lost message, %d", d.Offset, lost.Offset)
		}
	}
}

func TestClientsTellARestoreWithANewIdentityFromItsOriginal(t *testing.T) {
	t.Parallel()
	original, dir := startBroker(t, t.TempDir(), "", "--segment-size", "1MiB"), t.TempDir()
	at(t, original, "kept\n", "send", "--topic", "t")
	at(t, original, "", "backup", dir)
	stream := at(t, original, "", "backup", "-").stdout
	for name, from := range map[string]string{"directory": dir, "stream": "-"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			data := t.TempDir()
			succeeds(t, stream, "restore", from, "--data", data, "--new-identity")
			copied := startBroker(t, data, "")
			if out := at(t, copied, "", "pop", "--topic", "t", "--group", "g").stdout; !strings.Contains(out, "kept") {
				t.Errorf("the copy delivers %q", out)
			}
			testwait.Until(t, "a note on the other cluster", func() bool { // a client does not wait long for a second address
				return strings.Contains(succeeds(t, "", "topic", "list", "--addr", original.Addr+","+copied.Addr).stderr, "another cluster")
			})
		})
	}
}

// TestBackupOfABrokerThatIsKilled ends with an error, and the next one goes on from there.
func TestBackupOfABrokerThatIsKilled(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b, dir := newBroker(t, "--segment-size", "1MiB"), t.TempDir()
		at(t, b, strings.Repeat(strings.Repeat("x", 1000)+"\n", 4000), "send", "--topic", "t", "--compress", "none")
		ended := make(chan result, 1)
		go func() { ended <- leasemq(t, nil, "backup", dir, "--rate", "1MiB", "--timeout", "1s", "--addr", b.Addr) }()
		testwait.Until(t, "the first segment is copied", func() bool {
			_, err := os.Stat(filepath.Join(dir, "log", "00000000000000000000.log"))
			return err == nil
		})
		b.crash()
		if r := <-ended; r.code != exitError || !strings.Contains(r.stderr, "the next backup goes on from there") {
			t.Fatalf("exit code %d: %s", r.code, r.stderr)
		}
		if r := leasemq(t, nil, "restore", dir, "--data", t.TempDir()); r.code != exitError || !strings.Contains(r.stderr, "is not complete") {
			t.Errorf("a part of a backup is restored: exit code %d, %s", r.code, r.stderr)
		}
		b.start()
		shown := object(t, at(t, b, "", "backup", dir, "-o", "json").stdout)
		if copied, all := shown["copied_bytes"].(float64), shown["bytes"].(float64); copied > all-1<<20 {
			t.Errorf("%v of %v bytes were copied, though a segment was there", copied, all)
		}
		if r := leasemq(t, nil, "backup", "verify", dir); r.code != exitOK {
			t.Errorf("exit code %d: %s", r.code, r.stderr)
		}
	})
}

// TestBrokerOnAHalfRestore does not begin an empty log beside it.
func TestBrokerOnAHalfRestore(t *testing.T) {
	t.Parallel()
	data := t.TempDir()
	if err := os.MkdirAll(filepath.Join(data, "restoring", "log"), 0o755); err != nil {
		t.Fatal(err)
	}
	if r := leasemq(t, nil, "broker", "--listen", "127.0.0.1:0", "--data", data); r.code != exitError || !strings.Contains(r.stderr, "has not finished") {
		t.Errorf("exit code %d: %s", r.code, r.stderr)
	}
}

// TestBackupToAFullDisk names the disk, and goes on when there is room.
func TestBackupToAFullDisk(t *testing.T) {
	simulate(t, func(t *testing.T) {
		if runtime.GOOS != "linux" || os.Geteuid() != 0 {
			t.Skip("only root on Linux can mount a small file system")
		}
		disk := mounted(t, "-t", "tmpfs", "-o", "size=2m", "tmpfs")
		dir := filepath.Join(disk, "backup")
		b := newBroker(t, "--segment-size", "1MiB")
		at(t, b, strings.Repeat(strings.Repeat("x", 1000)+"\n", 2300), "send", "--topic", "t", "--compress", "none")
		r := leasemq(t, nil, "backup", dir, "--addr", b.Addr)
		if r.code != exitError || !strings.Contains(r.stderr, "no space left on device") {
			t.Fatalf("exit code %d: %s", r.code, r.stderr)
		}
		// Deleting a file would not free its space while a child of a parallel test has yet to call exec.
		if out, err := exec.Command("mount", "-o", "remount,size=4m", disk).CombinedOutput(); err != nil {
			t.Fatalf("mount: %v\n%s", err, out)
		}
		at(t, b, "", "backup", dir)
		if r := leasemq(t, nil, "backup", "verify", dir); r.code != exitOK {
			t.Errorf("exit code %d: %s", r.code, r.stderr)
		}
	})
}

func TestNothingElseWritesToABackup(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"backup.json", "backup.next", "backup.part"} {
		dir := t.TempDir()
		if err := os.WriteFile(filepath.Join(dir, name), nil, 0o600); err != nil {
			t.Fatal(err)
		}
		fails(t, exitUsage, "leasemq restore "+dir, "log", "repair", "--yes", "--data", dir)
		fails(t, exitUsage, "leasemq restore "+dir, "broker", "--listen", "127.0.0.1:0", "--data", dir)
		if list, err := os.ReadDir(dir); len(list) != 1 {
			t.Errorf("the backup has %v, %v", list, err)
		}
	}
}

// Files that an interrupted backup has left are no part of the complete one.
func TestVerifyReadsTheCompleteBackupOnly(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b, dir := newBroker(t, "--segment-size", "1MiB"), t.TempDir()
		at(t, b, "", "backup", dir)
		for _, name := range []string{"snapshots/00000000000002100000.snap", "log/00000000000002097152.log"} {
			if err := os.WriteFile(filepath.Join(dir, name), []byte("of a later backup"), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		at(t, b, "", "backup", "verify", dir)
	})
}

func TestStreamInPlaceOfADirectory(t *testing.T) {
	t.Parallel()
	file := writeConfig(t, "")
	fails(t, exitUsage, "| leasemq restore -", "restore", file, "--data", t.TempDir())
	fails(t, exitUsage, "| leasemq restore -", "backup", "verify", file)
	fails(t, exitUsage, "| leasemq restore -", "backup", "verify", "-")
}

func TestRestoreNamesCompression(t *testing.T) {
	simulate(t, func(t *testing.T) {
		var packed bytes.Buffer
		w := gzip.NewWriter(&packed)
		w.Write([]byte(at(t, oneQueue(t), "", "backup", "-").stdout))
		w.Close()
		r := leasemq(t, &packed, "restore", "-", "--data", filepath.Join(t.TempDir(), "data"))
		if r.code != exitError || !strings.Contains(r.stderr, "compressed with gzip") {
			t.Errorf("%+v", r)
		}
	})
}
