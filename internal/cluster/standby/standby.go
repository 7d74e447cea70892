// Package standby keeps a data directory a moment behind a broker or a cluster, its source.
//
// The directory begins as a backup of the source. An engine then opens it as a follower, and gets the source's durable
// records over a client connection (follow.go). The engine keeps its own indexes and snapshots, so a broker starts on the
// directory as quickly as after a restart. Damage is repaired from the source (repair.go).
// A standby takes no part in Raft, and never deletes its data to copy it again.
package standby

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/admin/backup"
	"github.com/leasemq/leasemq/internal/storage/quorum"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/system/durable"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

const (
	// StallTimeout is the client.Options.StallTimeout with which a standby soon replaces a silent connection.
	StallTimeout = 5 * time.Second
	// retryPause is the time between two attempts after a failure that may pass.
	retryPause = 500 * time.Millisecond
	// copyLogInterval is how often the first copy logs its progress.
	copyLogInterval = 5 * time.Second
	// startAgain is the advice for a directory that can never follow its source again.
	startAgain = "Its data is intact and can be promoted. To follow the source, start a standby in an empty directory"
)

// Options configure a Standby.
type Options struct {
	// Engine has the options of the engine that keeps the copy. Dir and Logger must be set.
	Engine broker.Options
	// Source has the addresses that Dial connects to.
	Source string
	// Dial connects to the source. It keeps trying through an outage, so its error is final.
	Dial func(context.Context) (*client.Client, error)
}

// Standby follows a source.
type Standby struct {
	Options
	dir      string
	logger   *slog.Logger
	progress progress
	damage   damage
	mark     Mark

	identity      string                 // Mark.Identity, which is constant after the first copy
	sourceVersion uint32                 // the newest segment version that the source is known to write
	anchor        atomic.Pointer[Anchor] // Mark.Last, but current

	dial    func()        // begins to connect, in the background
	dialed  chan struct{} // closed when client or dialErr is set
	client  *client.Client
	dialErr error
}

// New returns a standby that does nothing before Run.
func New(o Options) *Standby {
	s := &Standby{Options: o, dir: o.Engine.Dir, logger: o.Engine.Logger}
	s.progress.begin(time.Now(), false)
	return s
}

// Run makes the first copy unless the directory has one, and then follows the source. It waits through outages, and
// returns nil after ctx has ended. The error wraps backup.ErrNotEmpty if the directory has other contents.
func (s *Standby) Run(ctx context.Context) error {
	defer s.prepareDial(ctx)()
	err := s.prepare(ctx)
	for again := err == nil; again; again = errors.Is(err, errNewVersion) {
		err = s.follow(ctx)
	}
	if ctx.Err() != nil && errors.Is(err, ctx.Err()) {
		return nil
	}
	return err
}

// prepareDial makes connect work until ctx ends or hangUp is called.
func (s *Standby) prepareDial(ctx context.Context) (hangUp func()) {
	ctx, cancel := context.WithCancel(ctx)
	var dialing sync.WaitGroup
	s.dialed = make(chan struct{})
	s.dial = sync.OnceFunc(func() {
		dialing.Go(func() {
			s.client, s.dialErr = s.Dial(ctx)
			close(s.dialed)
		})
	})
	return func() {
		cancel()
		dialing.Wait()
		if s.client != nil {
			s.client.Close()
		}
	}
}

// connect returns the standby's only client, which reconnects by itself. Any goroutine may call it.
func (s *Standby) connect(ctx context.Context) (*client.Client, error) {
	s.dial()
	select {
	case <-s.dialed:
		return s.client, s.dialErr
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// prepare loads the mark, and gives the directory its first copy.
func (s *Standby) prepare(ctx context.Context) (err error) {
	if err := durable.MkdirAll(s.dir); err != nil {
		return err
	}
	if s.mark, err = readMark(s.dir); errors.Is(err, fs.ErrNotExist) {
		if err = backup.CheckUnused(s.dir, quorum.StandbyFile+".tmp"); err != nil {
			return fmt.Errorf("%w. It belongs to a broker, or to a standby that was promoted: "+
				"a new standby needs an empty directory", err)
		}
	} else if err != nil {
		return err
	}
	if !s.mark.Copied {
		if err := s.makeFirstCopy(ctx); err != nil {
			return err
		}
	}
	s.progress.begin(s.mark.CompleteAt, false)
	s.identity = s.mark.Identity
	s.anchor.Store(new(s.mark.Last))
	for _, position := range s.mark.Damaged {
		s.damage.add(position)
	}
	return backup.PlaceSeed(s.dir)
}

func (s *Standby) makeFirstCopy(ctx context.Context) error {
	lock, err := lockDirectory(s.dir)
	if err != nil {
		return err
	}
	defer lock.Close()
	c, err := s.connect(ctx)
	if err != nil {
		return err
	}
	return s.retry(ctx, func() error { return s.copyOnce(ctx, c) })
}

func (s *Standby) copyOnce(ctx context.Context, c *client.Client) error {
	began := time.Now()
	source, err := s.ask(ctx, c, &protocol.FollowLogRequest{})
	if err != nil {
		return err
	}
	if s.mark.Identity == "" {
		s.mark = Mark{ID: rand.Uint64(), Source: s.Source, Identity: source.Identity}
		if err := s.mark.write(s.dir); err != nil {
			return err
		}
	}
	announce := func() { // so that the source keeps the log that follows the copy
		asking, cancel := context.WithTimeout(ctx, StallTimeout)
		defer cancel()
		_, _ = s.ask(asking, c, &protocol.FollowLogRequest{Standby: s.mark.ID, Stored: source.Durable}) // the copy fails too
	}
	announce()
	var loggedAt time.Time
	report, err := backup.CopySeed(ctx, c, s.dir, backup.Options{Progress: func(p backup.Progress) {
		s.progress.noteCopy(p.AllBytes - p.Bytes)
		if p.AllBytes > 0 && time.Since(loggedAt) >= copyLogInterval {
			loggedAt = time.Now()
			announce()
			s.logger.Info("making the first copy", "percent", 100*p.Bytes/p.AllBytes, "bytes", p.Bytes, "of", p.AllBytes)
		}
	}})
	if mmaplog.IsShortage(err) {
		return fmt.Errorf("the disk is full: free some space, and start the standby again: %w", err)
	} else if err != nil {
		return err
	}
	if len(report.Lost) > 0 {
		s.logger.Warn("the source's log is damaged, and the copy lacks the same records: check the source's disk",
			"places", len(report.Lost))
	}
	s.logger.Info("the first copy is finished", "bytes", report.Bytes(), "reused", report.Bytes()-report.Copied)
	s.mark.Copied, s.mark.CompleteAt = true, began
	return s.mark.write(s.dir)
}

// retry calls do until it succeeds, ctx ends, or it returns an error that waiting cannot fix.
func (s *Standby) retry(ctx context.Context, do func() error) error {
	for warned := false; ; warned = true {
		err := do()
		if err == nil || ctx.Err() == nil && !mayPass(err) {
			return err
		}
		if !warned && ctx.Err() == nil {
			s.logger.Warn("the standby gets no data from its source, and keeps trying", "error", err)
		}
		if err := sleep(ctx, retryPause); err != nil {
			return err
		}
	}
}

// errGarbled means that records have arrived with a wrong checksum.
var errGarbled = errors.New("the source's answer has an invalid record")

// mayPass reports whether err comes from a link or a source that may recover.
func mayPass(err error) bool {
	if refused, ok := errors.AsType[*client.StatusError](err); ok {
		return !slices.Contains([]client.Status{client.StatusInvalid, client.StatusUnsupported, client.StatusNotAllowed}, refused.Status)
	}
	return slices.ContainsFunc([]error{
		client.ErrConnectionLost, client.ErrNotConnected, client.ErrDraining, context.DeadlineExceeded, errGarbled,
	}, func(target error) bool { return errors.Is(err, target) })
}

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func roundTrip(ctx context.Context, c *client.Client, op protocol.Opcode, request, answer protocol.Body) error {
	return clienthook.Of(c).Call(ctx, op, nil, request, answer)
}

// Move sends a MOVE to the broker behind c.
func Move(ctx context.Context, c *client.Client, r protocol.MoveRequest) error {
	return roundTrip(ctx, c, protocol.OpMove, &r, nil)
}

// ForgetSite sends a FORGET_SITE to the broker behind c.
func ForgetSite(ctx context.Context, c *client.Client, addr string) error {
	return roundTrip(ctx, c, protocol.OpForgetSite, &protocol.ForgetSiteRequest{Addr: addr}, nil)
}

var errRefused = errors.New("the standby cannot continue")

// ask sends a FOLLOW_LOG. It checks that the answer comes from the standby's own source, in a format that it knows.
func (s *Standby) ask(ctx context.Context, c *client.Client, r *protocol.FollowLogRequest) (*protocol.FollowLogAnswer, error) {
	a := new(protocol.FollowLogAnswer)
	err := roundTrip(ctx, c, protocol.OpFollowLog, r, a)
	refused, _ := errors.AsType[*client.StatusError](err)
	switch {
	case refused != nil && refused.Status == client.StatusInvalid:
		return nil, fmt.Errorf("%w, because %s. %s", errRefused, refused.Message, startAgain)
	case err != nil:
		return nil, err
	case s.mark.Identity != "" && a.Identity != s.mark.Identity:
		return nil, fmt.Errorf("the broker at %s is %s, but %s has a copy of %s: the address is wrong, or the source has "+
			"lost its data. The copy is unchanged. Promote it, correct the address, or start a standby in an empty directory",
			s.Source, a.Identity, s.dir, s.mark.Identity)
	case max(a.Format, a.SegmentVersion) > codec.NewestFormat:
		return nil, fmt.Errorf("the source writes data format %d, but this leasemq knows formats up to %d: "+
			"upgrade the standby, and start it again", max(a.Format, a.SegmentVersion), codec.NewestFormat)
	}
	return a, nil
}
