package broker

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/leasemq/leasemq/internal/actionlog"
	"github.com/leasemq/leasemq/journal"
	"github.com/leasemq/leasemq/protocol"
)

const (
	// maxBackups is how many backups may be read at a time.
	maxBackups = 4
	// backupIdle is how long a backup waits for the next request. It keeps old log from being deleted meanwhile.
	backupIdle = time.Minute
	// backupComplete is why a backup ends that has not failed.
	backupComplete = "it is complete"
)

// backups are the backups that clients read. A worker reads for them: the journal's lock is held only to see where
// the log ends.
type backups struct {
	work workers
	mu   sync.Mutex // held by who reads or ends one
	list map[uint64]*runningBackup
	last uint64 // number of the newest
}

type runningBackup struct {
	*journal.Backup
	usedAt time.Duration    // on the monotonic clock
	action *actionlog.Entry // noted when it ends
}

// beginBackup fixes what a backup has. It waits until all of it is durable.
func (e *section) beginBackup(o *op, r *protocol.BeginBackupRequest) {
	older, action := *r, e.newAction(o.conn, "backup")
	e.answerReadingWith(o, &e.backups.work, func() (protocol.Body, error) { return e.openBackup(&older, action) })
}

func (e *Engine) openBackup(older *protocol.BeginBackupRequest, action *actionlog.Entry) (protocol.Body, error) {
	s := &e.backups
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.list) >= maxBackups {
		return nil, &protocol.RequestError{Status: protocol.LimitExceeded, Message: fmt.Sprintf("%d backups are being read", maxBackups), Detail: maxBackups}
	}
	ctx, cancel := context.WithTimeout(e.ctx, backupIdle)
	defer cancel()
	b, err := e.journal.Backup(ctx)
	if err != nil {
		return nil, err
	}
	if s.list == nil {
		s.list = map[uint64]*runningBackup{}
		s.last = uint64(b.Epoch) << 32 // those of a start before are not taken for ours
	}
	s.last++
	s.list[s.last] = &runningBackup{b, e.clock.Mono(), action}
	e.logger.Info("a backup has begun", "backup", s.last, "from", b.First, "to", b.Position)
	a := &protocol.BeginBackupAnswer{
		Backup: s.last, First: b.First, Position: b.Position, LastPosition: b.LastPosition, LastCRC: b.LastCRC, Epoch: b.Epoch,
		SegmentBytes: b.SegmentBytes, AtMs: uint64(e.clock.Wall().UnixMilli()), Continues: b.Continues(older.LastPosition, older.LastCRC),
	}
	for _, x := range b.Snapshots {
		a.Snapshots = append(a.Snapshots, protocol.SnapshotFile{Position: x.Position, Bytes: uint64(x.Bytes)})
	}
	return a, nil
}

// readBackup reads a piece of a file.
func (e *section) readBackup(o *op, r *protocol.ReadBackupRequest) {
	piece := *r
	e.answerReadingWith(o, &e.backups.work, func() (protocol.Body, error) { return e.pieceOf(&piece) })
}

func (e *Engine) pieceOf(r *protocol.ReadBackupRequest) (protocol.Body, error) {
	s := &e.backups
	s.mu.Lock()
	defer s.mu.Unlock()
	b := s.list[r.Backup]
	if b == nil {
		return nil, fmt.Errorf("backup %d has ended: a minute has passed without a request, or the broker was started again", r.Backup)
	}
	var err error
	data := make([]byte, r.Length)
	switch r.Of {
	case protocol.BackupLog:
		err = b.ReadLog(data, r.Position+r.Offset)
	case protocol.BackupSnapshot:
		err = b.ReadSnapshot(data, r.Position, int64(r.Offset))
	default:
		data, err = e.pieceOfKey(r)
	}
	b.usedAt = e.clock.Mono()
	return &protocol.ReadBackupAnswer{Data: data}, err
}

func (e *Engine) pieceOfKey(r *protocol.ReadBackupRequest) ([]byte, error) {
	b, err := os.ReadFile(filepath.Join(e.o.Dir, keyFile))
	if err != nil {
		return nil, err
	}
	if r.Offset+uint64(r.Length) > uint64(len(b)) {
		return nil, fmt.Errorf("%s has %d bytes", keyFile, len(b))
	}
	return b[r.Offset:][:r.Length], nil
}

// endBackup ends a backup, if it is there.
func (e *section) endBackup(o *op, r *protocol.EndBackupRequest) {
	number, why := r.Backup, "the client has given it up"
	if r.Complete {
		why = backupComplete
	}
	e.answerReadingWith(o, &e.backups.work, func() (protocol.Body, error) {
		e.backups.mu.Lock()
		defer e.backups.mu.Unlock()
		e.closeBackup(number, why)
		return nil, nil
	})
}

// closeBackup needs the lock of the backups.
func (e *Engine) closeBackup(number uint64, why string) {
	b := e.backups.list[number]
	if b == nil {
		return
	}
	delete(e.backups.list, number)
	if err := b.Close(); err != nil {
		e.logger.Warn("a file of a backup could not be closed", "error", err)
	}
	e.logger.Info("a backup has ended", "backup", number, "why", why)
	x := *b.action
	x.Time, x.Result = e.clock.Wall(), actionlog.Done
	if why != backupComplete {
		x.Result, x.Error = protocol.Incomplete.String(), why
	}
	e.actions.Note(x)
}

// endIdleBackups ends those whose clients are gone. A read or a begin that takes long is not waited for.
func (e *Engine) endIdleBackups() {
	if !e.backups.mu.TryLock() {
		return
	}
	defer e.backups.mu.Unlock()
	now := e.clock.Mono()
	for number, b := range e.backups.list {
		if now-b.usedAt >= backupIdle {
			e.closeBackup(number, "a minute has passed without a request")
		}
	}
}

// stopBackups ends all, when the engine stops.
func (e *Engine) stopBackups() {
	e.backups.work.stop()
	e.backups.mu.Lock()
	defer e.backups.mu.Unlock()
	for number := range e.backups.list {
		e.closeBackup(number, "the broker stops")
	}
}
