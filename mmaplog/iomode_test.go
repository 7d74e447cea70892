package mmaplog

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

// traitsFS is a file system with the given traits.
type traitsFS struct {
	FS
	traits   Traits
	suitable bool
}

func (f traitsFS) Traits(string) Traits      { return f.traits }
func (f traitsFS) suitsMappings(string) bool { return f.suitable }

func TestChoiceOfTheIOMode(t *testing.T) {
	const (
		savedStaged  = `{"mode": "staged", "stagedMBs": 812.4, "mappedMBs": 799.9, "chunksEach": 64}`
		savedMapped  = `{"mode": "mapped", "stagedFlushes": 3000, "mappedFlushes": 4000}`
		preferMapped = `{"mode": "staged", "preferMapped": true}`
	)
	ext4, btrfs := traitsFS{suitable: true}, traitsFS{traits: Traits{StagedOnly: true}}
	for name, c := range map[string]struct {
		fs           traitsFS
		replicated   bool
		saved        string
		option, want IOMode
	}{
		"a single broker on ext4":          {fs: ext4, want: IOMapped},
		"a node on ext4":                   {fs: ext4, replicated: true, want: IOStaged},
		"another file system":              {want: IOStaged},
		"a single broker became a node":    {fs: ext4, replicated: true, saved: preferMapped, want: IOStaged},
		"the directory has left ext4":      {saved: preferMapped, want: IOStaged},
		"staged is saved":                  {fs: ext4, saved: savedStaged, want: IOStaged},
		"mapped is saved":                  {replicated: true, saved: savedMapped, want: IOMapped},
		"mapped is saved on btrfs":         {fs: btrfs, saved: savedMapped, want: IOStaged},
		"the saved mode is damaged":        {fs: ext4, saved: "{", want: IOMapped},
		"the saved mode is unknown":        {saved: `{"mode": "auto"}`, want: IOStaged},
		"the option overrides the default": {fs: ext4, option: IOStaged, want: IOStaged},
		"the option overrides the file":    {saved: savedStaged, option: IOMapped, want: IOMapped},
	} {
		disk := newMemFS()
		if c.saved != "" {
			disk.Put("/data/"+ioName, []byte(c.saved))
		}
		c.fs.FS = disk
		o := smallOptions(c.fs, c.option)
		o.Replicated = c.replicated
		l, err := Open(o, func(Record) error { return nil })
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		if got := l.Recovery(); got.IO != c.want {
			t.Errorf("%s: the mode is %s (%s), want %s", name, got.IO, got.IOWhy, c.want)
		}
		l.Abort()
	}
}

func TestOnlyANewDirectoryIsMappedByDefault(t *testing.T) {
	for first, want := range map[IOMode]IOMode{IOAuto: IOMapped, IOStaged: IOStaged} {
		disk := traitsFS{FS: newMemFS(), suitable: true}
		r, _ := open(t, smallOptions(disk, first))
		r.Abort()
		r, _ = open(t, smallOptions(disk, IOAuto))
		if got := r.Recovery(); got.IO != want {
			t.Errorf("after a first start with %s, the mode is %s (%s), want %s", first, got.IO, got.IOWhy, want)
		}
		if saved, _ := r.readSavedIO("/data/" + ioName); saved.Mode == IOMapped {
			t.Error("a rollback to 0.7 would use its mapped mode")
		}
		r.Abort()
	}
}

// unflushableMapping is a Mapping whose Flush fails.
type unflushableMapping struct{ Mapping }

func (unflushableMapping) Flush(int64, int64) error { return syscall.EIO }

func TestMappingOfAnotherFSIsFlushed(t *testing.T) {
	file, err := OS.OpenFile(filepath.Join(t.TempDir(), "segment"), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	f := &mappedFeeder{staged: &stagedFeeder{file: file}, m: unflushableMapping{}}
	if err := f.sync(0, 1); !errors.Is(err, syscall.EIO) {
		t.Errorf("sync returned %v, want the error of Mapping.Flush", err)
	}
}
