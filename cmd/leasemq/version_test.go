package main

import (
	"encoding/binary"
	"io"
	"os"
	"path/filepath"
	"testing"

	project "github.com/leasemq/leasemq"
)

func TestVersionSaysWhatItReadsAndWrites(t *testing.T) {
	simulate(t, func(t *testing.T) {
		v := object(t, leasemq(t, nil, "version", "-o", "json").stdout)
		for _, name := range []string{"version", "protocol", "go", "platform"} {
			if v[name] == nil {
				t.Errorf("there is no %s in %v", name, v)
			}
		}
		if v["version"] != project.Version() {
			t.Errorf("the version is %v, want %s", v["version"], project.Version())
		}
		if format, _ := v["cluster_format"].(map[string]any); format["reads_from"] != 8.0 || format["writes"] != 16.0 {
			t.Errorf("the format of a cluster is %v", format)
		}
		b := newBroker(t)
		at(t, b, "x", "send", "--topic", "t")
		b.stop()
		for name, pattern := range map[string]string{"log_format": "log/*.log", "snapshot_format": "snapshots/*.snap"} {
			files, _ := filepath.Glob(filepath.Join(b.Dir, pattern))
			if len(files) == 0 {
				t.Fatalf("there is no %s", pattern)
			}
			head := make([]byte, 12)
			f, err := os.Open(files[0])
			if err != nil {
				t.Fatal(err)
			}
			_, err = io.ReadFull(f, head)
			f.Close()
			if err != nil {
				t.Fatal(err)
			}
			format, _ := v[name].(map[string]any)
			if written := float64(binary.LittleEndian.Uint32(head[8:])); format["writes"] != written || format["reads_from"] != 1.0 {
				t.Errorf("%s has version %v; said is %v", files[0], written, v[name])
			}
		}
	})
}
