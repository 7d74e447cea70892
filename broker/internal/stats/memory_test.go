package stats

import (
	"math"
	"testing"
	"testing/fstest"
)

func TestMemoryHighIsTheLowestOfTheGroupAndItsAncestors(t *testing.T) {
	const none = math.MaxUint64
	for name, test := range map[string]struct {
		cgroup string
		highs  map[string]string // by directory
		want   uint64
	}{
		"a container":           {"0::/\n", map[string]string{"": "1024\n"}, 1024},
		"a service":             {"0::/a/b\n", map[string]string{"a/": "max\n", "a/b/": "2048\n"}, 2048},
		"its slice":             {"0::/a/b\n", map[string]string{"a/": "1024\n", "a/b/": "2048\n"}, 1024},
		"another group":         {"0::/a\n", map[string]string{"b/": "1024\n"}, none},
		"no limit":              {"0::/\n", map[string]string{"": "max\n"}, none},
		"a mount of a subgroup": {"0::/pods/a\n", map[string]string{"": "1024\n"}, 1024},
		"cgroup v1":             {"4:memory:/a\n", map[string]string{"a/": "1024\n"}, none},
	} {
		root := fstest.MapFS{"proc/self/cgroup": {Data: []byte(test.cgroup)}}
		for dir, high := range test.highs {
			root["sys/fs/cgroup/"+dir+"memory.high"] = &fstest.MapFile{Data: []byte(high)}
		}
		if got := memoryHighBytes(root); got != test.want {
			t.Errorf("%s: got %d, want %d", name, got, test.want)
		}
	}
}
