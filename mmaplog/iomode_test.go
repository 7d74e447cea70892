package mmaplog

import "testing"

// traitsFS is a file system with the given traits.
type traitsFS struct {
	FS
	traits Traits
}

func (f traitsFS) Traits(string) Traits { return f.traits }

func TestChoiceOfTheIOMode(t *testing.T) {
	const (
		savedStaged = `{"mode": "staged", "stagedMBs": 812.4, "mappedMBs": 799.9, "chunksEach": 64}`
		savedMapped = `{"mode": "mapped", "stagedFlushes": 3000, "mappedFlushes": 4000}`
	)
	ext4, btrfs := Traits{suitsMappings: true}, Traits{StagedOnly: true}
	for name, c := range map[string]struct {
		traits       Traits
		replicated   bool
		saved        string
		option, want IOMode
	}{
		"a single broker on ext4":          {traits: ext4, want: IOMapped},
		"a node on ext4":                   {traits: ext4, replicated: true, want: IOStaged},
		"another file system":              {want: IOStaged},
		"staged is saved":                  {traits: ext4, saved: savedStaged, want: IOStaged},
		"mapped is saved":                  {replicated: true, saved: savedMapped, want: IOMapped},
		"mapped is saved on btrfs":         {traits: btrfs, saved: savedMapped, want: IOStaged},
		"the saved mode is damaged":        {traits: ext4, saved: "{", want: IOMapped},
		"the saved mode is unknown":        {saved: `{"mode": "auto"}`, want: IOStaged},
		"the option overrides the default": {traits: ext4, option: IOStaged, want: IOStaged},
		"the option overrides the file":    {saved: savedStaged, option: IOMapped, want: IOMapped},
	} {
		disk := newMemFS()
		if c.saved != "" {
			disk.Put("/data/"+ioName, []byte(c.saved))
		}
		o := smallOptions(traitsFS{disk, c.traits}, c.option)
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
