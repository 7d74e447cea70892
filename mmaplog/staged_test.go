package mmaplog

import (
	"bytes"
	"testing"
)

// growingFile is a File that only takes writes.
type growingFile struct {
	File
	content []byte
	written int
}

func (f *growingFile) WriteAt(b []byte, off int64) (int, error) {
	f.content = append(f.content, make([]byte, max(int(off)+len(b)-len(f.content), 0))...)
	f.written += len(b)
	return copy(f.content[off:], b), nil
}

func TestZeroesAheadOfSmallWritesOnly(t *testing.T) {
	const size = 4 * zeroAheadBytes
	for name, c := range map[string]struct {
		sizes  []int
		zeroes bool
	}{
		"small": {[]int{1000}, true},
		"large": {[]int{smallWriteBytes + 1}, false},
		"mixed": {[]int{100, 100, smallWriteBytes + 1}, false},
	} {
		file := new(growingFile)
		s := &stagedFeeder{file: file, size: size, zeroesAhead: true}
		var want []byte
		for i := 0; len(want) < size; i++ {
			b := bytes.Repeat([]byte{byte(i) | 1}, min(c.sizes[i%len(c.sizes)], size-len(want)))
			if err := s.write(b, int64(len(want))); err != nil {
				t.Fatal(err)
			}
			want = append(want, b...)
			if ahead := len(file.content) - len(want); i == zeroAfterWrites && ahead > 0 != c.zeroes {
				t.Errorf("%s: %d bytes were written ahead", name, ahead)
			}
		}
		if !bytes.Equal(file.content, want) || file.written > 2*size {
			t.Errorf("%s: the file differs or has grown: %d bytes long, %d written", name, len(file.content), file.written)
		}
	}
}
