package standby

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/leasemq/leasemq/internal/state/sites"
	"github.com/leasemq/leasemq/protocol"
)

// A site that serves keeps comparing its number with whatever answers at the addresses of its earlier sites, and the lower
// of the two stops. It never ends that, because an earlier site can return from a backup at any time.

const (
	// tellTimeout bounds one attempt, so that a link that heals is soon used.
	tellTimeout = 2 * time.Second
	// absentPause follows an attempt that has reached nothing, and presentPause any other.
	absentPause, presentPause = 250 * time.Millisecond, 2 * time.Second
	// openPause is short, because a site that was given up serves from its start until its first comparison.
	openPause = 20 * time.Millisecond
)

// Retirer compares the site of a data directory with its earlier sites. Every node of a cluster runs one, because only one
// node may have the client certificate, or the addresses that the log does not have yet.
type Retirer struct {
	Dir    string
	Logger *slog.Logger
	Dial   Dialer
	// DialOwn connects to the broker on Dir, or to the leader of its cluster.
	DialOwn func(context.Context) (net.Conn, error)
	// Site returns the facts of this site, or false while the broker is not open.
	Site func() (f sites.Facts, isOpen bool)
}

// retiring is a Retirer that runs.
type retiring struct {
	Retirer
	caller
	isImported atomic.Bool // the log has the addresses of caller.old
}

// Run returns when ctx has ended.
func (r Retirer) Run(ctx context.Context) {
	old, err := readOldSite(r.Dir)
	if err != nil {
		r.Logger.Error("cannot read the addresses of the old site, so nothing stops it if it returns", "file", oldSiteFile, "error", err)
	}
	x := &retiring{Retirer: r, caller: caller{r.Dir, r.Dial, old}}
	x.isImported.Store(len(old.Addrs) == 0)
	var telling sync.WaitGroup
	defer telling.Wait()
	var told sync.Map // the addresses that have a goroutine
	for pause := time.Duration(0); sleep(ctx, pause) == nil; {
		f, isOpen := x.facts()
		if !isOpen {
			pause = openPause
			continue
		}
		for _, to := range f.Earlier {
			if _, isTold := told.LoadOrStore(to, true); !isTold {
				telling.Go(func() {
					defer told.Delete(to)
					x.keepTelling(ctx, to)
				})
			}
		}
		if pause = presentPause; !x.isImported.Load() && !x.importAddresses(ctx) {
			pause = absentPause
		}
	}
}

// facts is Site, with the addresses that the log does not have yet.
func (x *retiring) facts() (f sites.Facts, isOpen bool) {
	isImported := x.isImported.Load() // before the facts are read, so that those include the import
	if f, isOpen = x.Site(); !isImported {
		f.AddEarlier(x.old.addresses())
	}
	return f, isOpen
}

// importAddresses moves the addresses from the file into the log. It reports whether the leader has stored them.
func (x *retiring) importAddresses(ctx context.Context) (isStored bool) {
	var f sites.Facts
	f.AddEarlier(x.old.addresses())
	if a, err := x.tellOwn(ctx, protocol.CompareSitesRequest{Earlier: f.Earlier}); err != nil || !a.isProven {
		return false
	}
	x.isImported.Store(true)
	if err := (OldSite{Cert: x.old.Cert, CertKey: x.old.CertKey}).write(x.Dir); err != nil {
		x.Logger.Warn("cannot remove the old site's addresses from their file, so the next start stores them again", "error", err)
	}
	x.Logger.Info("the log now has the addresses of the old site", "addrs", x.old.Addrs)
	return true
}

// tellOwn sends a request to the leader of this site.
func (x *retiring) tellOwn(ctx context.Context, r protocol.CompareSitesRequest) (a comparison, err error) {
	ctx, cancel := context.WithTimeout(ctx, tellTimeout)
	defer cancel()
	own := Route{Dial: func(ctx context.Context, _ string) (net.Conn, error) { return x.DialOwn(ctx) }}
	err = own.call(ctx, x.Dir, "", func(c siteConn) (err error) {
		a, err = c.compare(r)
		return err
	})
	return a, err
}

// keepTelling returns when ctx has ended, or the address has been forgotten.
func (x *retiring) keepTelling(ctx context.Context, listed protocol.SiteAddress) {
	to, logged := listed, absent
	for pause := time.Duration(0); sleep(ctx, pause) == nil; {
		pause = absentPause
		f, isOpen := x.facts()
		if isOpen && !slices.Contains(f.Earlier, listed) {
			return
		} else if !isOpen || f.Number == 0 || f.HasMoved() {
			continue
		}
		a, err := x.tell(ctx, &to, f.Number)
		result := classify(a, f.Number, err)
		switch {
		case result == absent:
			continue
		case result == newer: // the leader logs that. If it was not reached, this site still serves, and asks again.
			_, _ = x.tellOwn(ctx, protocol.CompareSitesRequest{Site: a.highest, HeardAt: to.Addr})
		case !errors.Is(err, io.EOF) && !errors.Is(err, syscall.ECONNRESET): // as from a proxy whose broker is down
			pause = presentPause
		}
		if result != logged {
			logged = result
			x.log(result, to.Addr, err)
		}
	}
}

func (x *retiring) tell(ctx context.Context, to *protocol.SiteAddress, number uint32) (a comparison, err error) {
	ctx, cancel := context.WithTimeout(ctx, tellTimeout)
	defer cancel()
	err = x.call(ctx, to, func(c siteConn) (err error) {
		a, err = c.compare(protocol.CompareSitesRequest{Site: number})
		return err
	})
	return a, err
}

// outcome is the result of one attempt to tell an address.
type outcome uint8

const (
	absent         outcome = iota // nothing has answered in time
	unintelligible                // no broker has answered
	foreign                       // a broker of another cluster
	refusing                      // a broker of this cluster that cannot be told, because its version is too old
	retired
	same         // this site itself, as after a move back
	newer        // a site that is newer than this one, or knows of one
	claimedNewer // the same without a valid proof
)

func classify(a comparison, number uint32, err error) outcome {
	switch {
	case errors.Is(err, errForeign):
		return foreign
	case errors.Is(err, errCannotRetire):
		return refusing
	case errors.Is(err, errAbsent):
		return absent
	case err != nil:
		return unintelligible
	case a.highest > number && a.isProven:
		return newer
	case a.highest > number:
		return claimedNewer
	case a.stopped:
		return retired
	}
	return same
}

func (r Retirer) log(result outcome, addr string, err error) {
	switch result {
	case retired:
		r.Logger.Info("the old site knows that it has been replaced, and refuses all changes", "addr", addr)
	case refusing:
		r.Logger.Error("the old site is running, and cannot be told that it has been replaced: stop it", "addr", addr, "error", err)
	case same:
		r.Logger.Info("the old site's address leads to this site, or to a restored backup of it", "addr", addr)
	case claimedNewer:
		r.Logger.Warn("the old site's address claims without a proof that a newer site exists: if that is true, stop this broker", "addr", addr)
	case foreign:
		r.Logger.Info("the old site's address leads to another cluster, which is left alone", "addr", addr)
	case unintelligible:
		r.Logger.Warn("no broker answers at the old site's address: if the old site is running there, stop it", "addr", addr, "error", err)
	}
}
