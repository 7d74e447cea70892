package replica

import (
	"archive/zip"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/internal/storage/quorum"
)

// version8 has the directories of a cluster of three, without their queue indexes. Commit 486eae6 wrote it, and
// all later versions must open it, so it must not change. It holds an acked message, a ready one, a delayed one, and one
// that only the leader had stored when all nodes lost power.
const version8 = "testdata/version8.zip"

func unpackCluster(c *cluster, path string) {
	archive, err := zip.OpenReader(path)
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

// openArchive starts the cluster of an archive, and checks its messages. It calls inspect for each node before the
// node starts.
func openArchive(t *testing.T, path string, inspect func(*node)) *story {
	s := &story{ctx: t.Context(), cluster: newCluster(t, 1, 3, func(c *cluster) {
		unpackCluster(c, path)
		for _, x := range c.nodes {
			inspect(x)
		}
	})}
	s.login = archiveLogin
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
	return s
}

func TestDirectoriesOfVersion8(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) { openArchive(t, version8, func(*node) {}) })
}

// A backup has no raft/ directory.
func TestLogOfAClusterOpensAsASingleBroker(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		s.send("kept")
		x := s.first
		x.kill()
		o := s.options
		alone := x.disk.Clone()
		o.Dir, o.Internal.FS = x.dir, alone
		must(t, alone.Remove(filepath.Join(x.dir, quorum.StateFile)))
		e, err := broker.Open(o)
		must(t, err)
		defer e.Abort()
		for _, stat := range e.Stats() {
			if stat.Name == "topics" && stat.Value == 1 {
				return
			}
		}
		t.Errorf("the broker reports %v", e.Stats())
	})
}
