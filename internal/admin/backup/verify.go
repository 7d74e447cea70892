package backup

import (
	"context"
	"fmt"
	"hash/crc32"
	"io"
	"os"
)

// Verify reads the backup in a directory and compares every file with its checksum.
func Verify(ctx context.Context, dir string, tell func(Progress)) (*Manifest, error) {
	return VerifyWith(ctx, dir, tell, func(*Manifest) error { return nil })
}

// VerifyWith is Verify with a further check, which may read the files of the backup. If a newer backup replaces those
// meanwhile and check fails, it is called again for the newer one.
func VerifyWith(ctx context.Context, dir string, tell func(Progress), check func(*Manifest) error) (*Manifest, error) {
	m, err := openBackup(ctx, dir)
	if err != nil {
		return nil, err
	}
	verified := map[File]bool{}
	return readLatest(ctx, dir, m, func(m *Manifest) error {
		done := Progress{AllFiles: len(m.Files), AllBytes: m.Bytes()}
		count := func(n int) {
			if done.Bytes += int64(n); tell != nil {
				tell(done)
			}
		}
		for _, x := range m.Files {
			if verified[x] {
				done.Bytes += x.Bytes
			} else if err := m.verify(ctx, pathIn(dir, x.Name), &x, count); err != nil {
				return fmt.Errorf("the backup in %s is damaged: %w. 'leasemq backup %[1]s --check' copies damaged files from the broker again", dir, err)
			}
			verified[x] = true
			done.Files++
		}
		return check(m)
	})
}

func (m *Manifest) verify(ctx context.Context, path string, x *File, read func(n int)) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	if info, err := f.Stat(); err != nil || info.Size() != m.size(x) {
		return fmt.Errorf("%s does not have the expected %d bytes", x.Name, m.size(x))
	}
	crc := uint32(0)
	sum := writerFunc(func(b []byte) (int, error) {
		crc = crc32.Update(crc, castagnoli, b)
		read(len(b))
		return len(b), ctx.Err()
	})
	if _, err := io.CopyBuffer(sum, io.LimitReader(f, x.Bytes), make([]byte, 1<<20)); err != nil {
		return fmt.Errorf("%s: %w", x.Name, err)
	}
	if crc != x.CRC {
		return fmt.Errorf("%s has checksum %08x instead of %08x", x.Name, crc, x.CRC)
	}
	return nil
}
