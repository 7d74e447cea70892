// Package archives gives tests the data directories that released versions have written, and checks that a broker serves
// all that they hold. broker/testdata/README.md describes the archives.
package archives

import (
	"archive/tar"
	"archive/zip"
	"compress/gzip"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

// Archive is the data directory of a single broker, or the directories of the nodes a, b and c of a cluster.
type Archive struct {
	Name   string // of its file
	Format uint32 // of its log

	opensAt  time.Time // shortly after it was written
	password string    // of the user root
}

// Password is the password of all users in the archives that a client has filled.
const Password = "the password of the archive"

var (
	christmas   = time.Date(2026, 12, 24, 12, 0, 0, 0, time.UTC)
	bubbleStart = time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)
)

// Single lists the archives of single brokers.
var Single = []Archive{
	{"version1.tar.gz", 1, christmas, ""},
	{"version1-tombstone.tar.gz", 1, christmas.Add(time.Minute), ""},
	{"version2a.tar.gz", 2, christmas.Add(10 * time.Minute), ""},
	{"version2.tar.gz", 2, christmas.Add(10 * time.Minute), ""},
	{"version3.tar.gz", 3, christmas.Add(10 * time.Minute), ""},
	{"version4.tar.gz", 4, christmas.Add(time.Second), "root"},
	{"version5.tar.gz", 5, christmas.Add(time.Second), ""},
	{"version6.tar.gz", 6, christmas.Add(time.Second), ""},
	{"version6-mixed.tar.gz", 6, christmas.Add(10 * time.Minute), ""},
	{"version6-jobs.tar.gz", 6, christmas, Password},
	{"version7.tar.gz", 7, christmas.Add(10 * time.Minute), ""},
	{"version7-jobs.tar.gz", 7, christmas, Password},
	{"version9.tar.gz", 9, christmas.Add(10 * time.Minute), ""},
	{"version9-jobs.tar.gz", 9, christmas, Password},
	{"version10.tar.gz", 10, christmas.Add(10 * time.Minute), "root"},
	{"version11.tar.gz", 11, christmas.Add(10 * time.Minute), "root"},
	{"version12.tar.gz", 12, christmas.Add(10 * time.Minute), "root"},
	{"version13.tar.gz", 13, christmas.Add(10 * time.Minute), "root"},
	{"version13-jobs.tar.gz", 13, time.Date(2027, 1, 5, 6, 31, 0, 0, time.UTC), Password},
	{"version14.tar.gz", 14, christmas.Add(10 * time.Minute), "root"},
	{"version15.tar.gz", 15, christmas.Add(10 * time.Minute), "root"},
	{"version16.tar.gz", 16, christmas.Add(10 * time.Minute), "root"},
	{"version16-features.tar.gz", 16, bubbleStart.Add(time.Minute), ""},
}

// Clusters lists the archives of clusters.
var Clusters = []Archive{
	{"version8.zip", 8, bubbleStart.Add(time.Minute), ""},
	{"version8-jobs.zip", 8, christmas, Password},
	{"version9.zip", 9, bubbleStart.Add(time.Minute), ""},
	{"version10.zip", 10, bubbleStart.Add(time.Minute), Password},
	{"version11.zip", 11, bubbleStart.Add(time.Minute), Password},
	{"version12.zip", 12, bubbleStart.Add(time.Minute), Password},
	{"version13.zip", 13, bubbleStart.Add(time.Minute), Password},
	{"version13-jobs.zip", 13, christmas, Password},
	{"version14.zip", 14, bubbleStart.Add(time.Minute), Password},
	{"version15.zip", 15, bubbleStart.Add(time.Minute), Password},
	{"version16.zip", 16, bubbleStart.Add(time.Minute), Password},
}

// Each runs a parallel subtest for each archive of a list, with the archive's directories. It fails if the list omits an
// archive of its testdata.
func Each(t *testing.T, list []Archive, test func(*testing.T, Archive, []Directory)) {
	paths, err := filepath.Glob(filepath.Join(list[0].testdata(t), "*"+filepath.Ext(list[0].Name)))
	must(t, err)
	for _, path := range paths {
		if !slices.ContainsFunc(list, func(a Archive) bool { return a.Name == filepath.Base(path) }) {
			t.Errorf("package archives does not list %s", path)
		}
	}
	for _, a := range list {
		t.Run(a.Name, func(t *testing.T) {
			t.Parallel()
			test(t, a, a.read(t))
		})
	}
}

// SetClock advances the clock of a testing/synctest bubble to the time at which the archive is to be opened.
func (a Archive) SetClock() { time.Sleep(time.Until(a.opensAt)) }

// Login returns the name and the password of the archive's administrator, which are empty if it has no users.
func (a Archive) Login() (user, password string) {
	if a.password == "" {
		return "", ""
	}
	return "root", a.password
}

func (a Archive) isCluster() bool { return strings.HasSuffix(a.Name, ".zip") }

// testdata returns the directory that has the archive.
func (a Archive) testdata(t *testing.T) string {
	root, err := os.Getwd()
	must(t, err)
	for ; root != filepath.Dir(root); root = filepath.Dir(root) {
		if _, err := os.Stat(filepath.Join(root, "go.mod")); err == nil {
			break
		}
	}
	if a.isCluster() {
		return filepath.Join(root, "internal", "cluster", "replica", "testdata")
	}
	return filepath.Join(root, "broker", "testdata")
}

func (a Archive) read(t *testing.T) []Directory {
	path := filepath.Join(a.testdata(t), a.Name)
	if a.isCluster() {
		return readZip(t, path)
	}
	return []Directory{readTar(t, path)}
}

func readTar(t *testing.T, path string) Directory {
	f, err := os.Open(path)
	must(t, err)
	defer f.Close()
	unzipped, err := gzip.NewReader(f)
	must(t, err)
	d := Directory{}
	for files := tar.NewReader(unzipped); ; {
		h, err := files.Next()
		if errors.Is(err, io.EOF) {
			return d
		}
		must(t, err)
		if h.Typeflag == tar.TypeReg {
			d.add(t, h.Name, files, h.Size)
		}
	}
}

func readZip(t *testing.T, path string) []Directory {
	archive, err := zip.OpenReader(path)
	must(t, err)
	defer archive.Close()
	nodes := []Directory{{}, {}, {}}
	for _, f := range archive.File {
		r, err := f.Open()
		must(t, err)
		node, name, _ := strings.Cut(f.Name, "/")
		nodes[strings.Index("abc", node)].add(t, name, r, f.FileInfo().Size())
	}
	return nodes
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
