package backup

import (
	"cmp"
	"context"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// Options configure a backup. The zero value copies at full speed and reports no progress.
type Options struct {
	By       string        // the version of leasemq, for the manifest
	Rate     int64         // limit on the bytes per second that are read from the broker; 0 for no limit
	Within   time.Duration // timeout of each request to the broker; 0 for one minute
	Progress func(Progress)
	// Check verifies the checksums of all existing files, not only of those that were modified since the last backup.
	Check bool

	forStandby bool // the broker must not count the copy as a backup
}

// Progress says how far a backup, a restore or a verification has come.
type Progress struct {
	Files, AllFiles int
	Bytes, AllBytes int64 // not counting reused files
}

// readAhead is the number of read requests that may be in flight behind the one whose answer is awaited.
const readAhead = 2

// source is a backup that the broker has begun, from which the files are read.
type source struct {
	*plumbing.Backup
	o        Options
	began    time.Time
	read     int64
	done     Progress
	complete bool // the backup is stored completely
	// otherLeader says that the broker has the records of the older backup, but perhaps with other checksums.
	otherLeader bool
	checker     checker
}

func begin(ctx context.Context, c *client.Client, older *Manifest, o Options) (*source, error) {
	o.Within = cmp.Or(o.Within, time.Minute)
	var request protocol.BeginBackupRequest
	if older != nil {
		request = protocol.BeginBackupRequest{LastPosition: older.LastPosition, LastCRC: older.LastCRC}
	}
	ctx, cancel := context.WithTimeout(ctx, max(o.Within, time.Minute)) // the broker may wait for its disk
	defer cancel()
	b, err := plumbing.BeginBackup(ctx, c, request)
	if err != nil {
		return nil, err
	}
	s := &source{Backup: b, o: o, began: time.Now()}
	if b.First > 0 && len(b.Snapshots) == 0 {
		s.end()
		return nil, fmt.Errorf("%w: no snapshot replaces the deleted beginning of the log", errDamaged)
	}
	return s, nil
}

// end allows the broker to delete old segments again. If the request fails, the broker does so after a minute.
func (s *source) end() {
	end, within := s.GiveUp, time.Second
	if s.complete { // wait for the answer, or the action log would record the backup as incomplete
		end, within = s.End, s.o.Within
	}
	ctx, cancel := context.WithTimeout(context.Background(), within)
	defer cancel()
	_ = end(ctx)
}

// lacks reports whether older, the manifest with which s was begun, has records that the broker does not have. Records
// in segments that the broker has deleted cannot be compared, and are assumed to be the broker's.
func (s *source) lacks(older *Manifest) bool {
	return older != nil && !s.Continues && !s.otherLeader && older.LastPosition > s.First
}

// hasLastRecordOf reports whether the broker has the last record of the backup in dir. It ignores the two fields of a
// header that each node of a cluster writes for itself.
func (s *source) hasLastRecordOf(ctx context.Context, older *Manifest, dir string) (bool, error) {
	if older.LastPosition > s.LastPosition || uint64(older.SegmentBytes) != s.SegmentBytes {
		return false, nil
	}
	offset := older.LastPosition % s.SegmentBytes
	base := older.LastPosition - offset
	f, err := os.Open(mmaplog.SegmentPath(dir, base))
	if err != nil {
		return false, nil // without the record, nothing shows that the broker has it
	}
	defer f.Close()
	stored := make([]byte, codec.HeaderBytes)
	if _, err := f.ReadAt(stored, int64(offset)); err != nil {
		return false, nil
	}
	if h := codec.ParseHeader(stored); h.Position == older.LastPosition && h.Epoch == s.Epoch {
		return true, nil // this broker has written the record, even if its copy is damaged now
	}
	ctx, cancel := context.WithTimeout(ctx, s.o.Within)
	defer cancel()
	current, err := s.Read(ctx, protocol.ReadBackupRequest{
		Of: protocol.BackupLog, Position: base, Offset: offset, Length: codec.HeaderBytes,
	})
	if err != nil || len(current) != codec.HeaderBytes {
		return false, err
	}
	a, b := codec.ParseHeader(stored), codec.ParseHeader(current)
	if a.Synced != b.Synced {
		a.CRC, a.Synced = b.CRC, b.Synced
	}
	return a == b && a.Position == older.LastPosition, nil
}

// part is a file that the broker offers for the backup.
type part struct {
	File
	of       uint8
	position uint64
	complete bool // it is a full segment, which never changes
}

// manifest returns the manifest of the backup, without its list of files.
func (s *source) manifest() *Manifest {
	return &Manifest{
		Format: format, Time: time.UnixMilli(int64(s.AtMs)).UTC(), By: s.o.By, SegmentBytes: int64(s.SegmentBytes),
		Position: s.Position, LastPosition: s.LastPosition, LastCRC: s.LastCRC,
	}
}

// keyBytes is the length of receipt.key.
const keyBytes = 20

// parts lists the files of the backup: the key, the snapshots, and the segments in log order.
func (s *source) parts() []part {
	list := []part{{File: File{Name: keyName, Bytes: keyBytes}, of: protocol.BackupKey}}
	for _, x := range s.Snapshots {
		list = append(list, part{File{Name: fmt.Sprintf("snapshots/%020d.snap", x.Position), Bytes: int64(x.Bytes)}, protocol.BackupSnapshot, x.Position, false})
	}
	const header = 64 // size of a segment's header; a segment without records is not needed
	for base := s.First; base+header < s.Position; base += s.SegmentBytes {
		list = append(list, part{
			File{Name: fmt.Sprintf("log/%020d.log", base), Bytes: int64(min(s.SegmentBytes, s.Position-base))},
			protocol.BackupLog, base, base+s.SegmentBytes <= s.Position,
		})
	}
	return list
}

// copyChecked is copy with a check of the file's contents. It returns the results of checker.check.
func (s *source) copyChecked(ctx context.Context, w io.Writer, p *part) ([]Damage, error) {
	contents, toChecker := io.Pipe()
	copied, checked := make(chan error, 1), p.File
	go func() {
		err := s.copy(ctx, io.MultiWriter(w, toChecker), p)
		toChecker.CloseWithError(err)
		copied <- err
	}()
	found, err := s.checker.check(contents, &checked)
	_, _ = io.Copy(io.Discard, contents) // the unused end of a segment
	if failed := <-copied; failed != nil {
		return nil, failed
	}
	p.Intact = checked.Intact
	return found, err
}

// copy writes a file of the broker to w, and stores its checksum in p.
func (s *source) copy(ctx context.Context, w io.Writer, p *part) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type answer struct {
		data []byte
		err  error
	}
	answers := make(chan chan answer, readAhead)
	go func() {
		defer close(answers)
		piece := s.requestBytes()
		for offset := int64(0); offset < p.Bytes; offset += piece {
			r := protocol.ReadBackupRequest{Of: p.of, Position: p.position, Offset: uint64(offset), Length: uint32(min(piece, p.Bytes-offset))}
			next := make(chan answer, 1)
			select {
			case answers <- next:
			case <-ctx.Done():
				return
			}
			go func() {
				ctx, cancel := context.WithTimeout(ctx, s.o.Within)
				defer cancel()
				data, err := s.Read(ctx, r)
				if err == nil && len(data) != int(r.Length) {
					err = fmt.Errorf("the broker answered with %d bytes instead of %d", len(data), r.Length)
				}
				next <- answer{data, err}
			}()
		}
	}()
	p.CRC = 0
	for next := range answers {
		a := <-next
		if a.err != nil {
			return fmt.Errorf("%s: %w", p.Name, a.err)
		}
		p.CRC = crc32.Update(p.CRC, castagnoli, a.data)
		if _, err := w.Write(a.data); err != nil {
			return err
		}
		if err := s.pace(ctx, len(a.data)); err != nil {
			return err
		}
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	s.done.Files++
	s.reportProgress()
	return nil
}

// requestBytes returns the size of one read request. Under a rate limit it is one second's worth, so that the broker
// does not end the backup as idle.
func (s *source) requestBytes() int64 {
	if s.o.Rate <= 0 {
		return protocol.MaxBackupBytes
	}
	return min(max(s.o.Rate, 4<<10), protocol.MaxBackupBytes)
}

// pace counts n bytes as read, and waits for as long as the rate limit requires.
func (s *source) pace(ctx context.Context, n int) error {
	s.read += int64(n)
	s.done.Bytes += int64(n)
	s.reportProgress()
	if s.o.Rate <= 0 {
		return nil
	}
	due := time.Duration(float64(s.read) / float64(s.o.Rate) * float64(time.Second))
	select {
	case <-time.After(due - time.Since(s.began)):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (s *source) reportProgress() {
	if s.o.Progress != nil {
		s.o.Progress(s.done)
	}
}
