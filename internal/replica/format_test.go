package replica

import (
	"archive/zip"
	"flag"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/quorum"
)

// version8 has the directories of a cluster of three, without their queue indexes. All later versions must open it.
const version8 = "testdata/version8.zip"

var writeVersion8 = flag.Bool("write-version8", false, "write "+version8)

func TestWriteVersion8(t *testing.T) {
	if !*writeVersion8 {
		t.Skip("only with -write-version8")
	}
	tell(t, nil, func(t *testing.T, s *story) {
		session := s.register(s.Client)
		s.send("done" + strings.Repeat(" ", 40<<10))
		s.ack(session, s.pop(session))
		s.first.shutDown() // it leaves a snapshot
		s.send("ready" + strings.Repeat(" ", 40<<10))
		s.heal()
		s.first = s.awaitLeader()
		_, err := s.producer.Send(s.ctx, &client.Message{Topic: topic, Body: []byte("delayed"), Delay: time.Minute})
		must(t, err)
		s.sendAlone(1, 100)
		s.losePower(s.nodes...)
		must(t, os.MkdirAll(filepath.Dir(version8), 0o755))
		file, err := os.Create(version8)
		must(t, err)
		defer file.Close()
		archive := zip.NewWriter(file)
		for _, x := range s.nodes {
			files := x.disk.Files()
			for _, path := range slices.Sorted(maps.Keys(files)) {
				w, err := archive.Create(x.name + strings.TrimPrefix(path, x.dir))
				must(t, err)
				_, err = w.Write(files[path])
				must(t, err)
			}
		}
		must(t, archive.Close())
	})
}

func unpackVersion8(c *cluster) {
	archive, err := zip.OpenReader(version8)
	must(c.t, err)
	defer archive.Close()
	for _, f := range archive.File {
		r, err := f.Open()
		must(c.t, err)
		b, err := io.ReadAll(r)
		must(c.t, err)
		name, path, _ := strings.Cut(f.Name, "/")
		c.named(name).disk.Put(filepath.Join(c.named(name).dir, path), b)
	}
}

func TestDirectoriesOfVersion8(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &story{cluster: newCluster(t, 1, 3, unpackVersion8), ctx: t.Context()}
		s.Client = s.dial(s.connect)
		time.Sleep(2 * time.Minute)
		var got []string
		for _, d := range s.pop(s.register(s.Client)) {
			if body, _ := d.Body(); body[0] != '-' { // that one was never confirmed
				got = append(got, strings.TrimSpace(string(body)))
			}
		}
		if !slices.Equal(got, []string{"ready", "delayed"}) {
			t.Errorf("the group gets %q", got)
		}
		s.wantEqualNodes()
	})
}

// A backup has no raft/ directory.
func TestLogOfAClusterOpensAsASingleBroker(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		s.send("kept")
		x := s.first
		x.kill()
		o := s.options
		alone := x.disk.Clone()
		o.Dir, o.FS = x.dir, alone
		must(t, alone.Remove(filepath.Join(x.dir, quorum.StateFile)))
		e, err := broker.Open(o)
		must(t, err)
		defer e.Abort()
		for _, stat := range e.Stats() {
			if stat.Name == "topics" && stat.Value == 1 && e.Log().Version() == 8 {
				return
			}
		}
		t.Errorf("the log has version %d, and the broker reports %v", e.Log().Version(), e.Stats())
	})
}
