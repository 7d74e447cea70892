package meter

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func TestStoredBytesLeavesOutZerosAndHoles(t *testing.T) {
	dir := t.TempDir()
	f, err := os.Create(filepath.Join(dir, "segment"))
	if err != nil {
		t.Fatal(err)
	}
	twoSectors := bytes.Repeat([]byte{1}, sectorBytes+1)
	_, errZeros := f.Write(make([]byte, 3<<20))
	_, errFirst := f.WriteAt(twoSectors, 0)
	_, errFar := f.WriteAt(twoSectors, 32<<20)
	if err := errors.Join(errZeros, errFirst, errFar, f.Truncate(64<<20), f.Close()); err != nil {
		t.Fatal(err)
	}
	if got, err := StoredBytes(dir); got != 4*sectorBytes || err != nil {
		t.Fatalf("got %d bytes and %v, want four sectors", got, err)
	}
	if _, err := StoredBytes(filepath.Join(dir, "missing")); err == nil {
		t.Fatal("a missing directory is no error")
	}
}
