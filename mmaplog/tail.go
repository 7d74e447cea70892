package mmaplog

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
)

// saveTail copies the bytes after the end of the log in segment index aside before they are zeroed, if they include
// valid records. Those records were never reported as durable, but the operator may want them after a power loss.
// If the disk has no room for the copy, recovery continues without it.
//
// The copy has the name and layout of a file from moveAside, but the records before the end are a hole that takes no
// space.
func (v *recoverer) saveTail(index uint64, b leftovers) error {
	if b.records == 0 {
		return nil
	}
	fs, path := v.l.o.FS, v.path(index)
	names, err := fs.ReadDir(v.l.dir)
	if err != nil {
		return fmt.Errorf("mmaplog: %w", err)
	}
	aside := filepath.Join(v.l.dir, asideName(filepath.Base(path), names))
	err = v.copyRanges(index, aside+tmpSuffix, [2]int64{0, segmentHeaderBytes}, [2]int64{v.stop.off, max(b.used, b.end)})
	if err == nil {
		err = fs.Rename(aside+tmpSuffix, aside)
	}
	if err == nil {
		err = fs.SyncDir(v.l.dir)
	}
	if IsShortage(err) {
		v.l.o.Logger.Warn("cannot save a copy of the log's torn tail: truncating it without one",
			slog.Int("goodRecords", b.records), slog.Any("error", err))
		return nil
	}
	if err != nil {
		return fmt.Errorf("mmaplog: copy the torn tail of the log to %s: %w", aside, withoutPath(err))
	}
	v.r.RecordsCut = b.records
	v.r.Aside = append(v.r.Aside, filepath.Base(aside))
	return nil
}

// copyRanges creates a durable file with the given ranges of a segment, at their original offsets. On an error, it
// removes the file, or else the next start does.
func (v *recoverer) copyRanges(index uint64, path string, ranges ...[2]int64) error {
	w, err := v.l.o.FS.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	err = func() error {
		buf := make([]byte, searchBuffer)
		for _, r := range ranges {
			for off := r[0]; off < r[1]; {
				b := buf[:min(int64(len(buf)), r[1]-off)]
				if err := readFull(v.files[index-v.first].file, v.path(index), b, off); err != nil {
					return err
				}
				if _, err := w.WriteAt(b, off); err != nil {
					return err
				}
				off += int64(len(b))
			}
		}
		return w.Sync()
	}()
	if closeErr := w.Close(); err == nil {
		err = closeErr
	}
	if err != nil {
		v.l.o.FS.Remove(path)
	}
	return err
}
