package standby

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/leasemq/leasemq/internal/admin/backup"
	"github.com/leasemq/leasemq/internal/state/sites"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/protocol"
)

// A promoted broker stops every site that it reaches. Until it has served, nothing speaks for its data, so the promotion
// and the first start both give way to a site that is still in use.

// AnswerWait bounds a question to a site that may be down. It allows for an election.
const AnswerWait = 3 * time.Second

// ErrSiteInUse means that a promoted broker would stop a site that is in use.
var ErrSiteInUse = errors.New("a broker on this copy would stop a site that is in use")

// CheckSitesUnused returns an error that wraps ErrSiteInUse if a site is in use at an address that the promoted broker
// would tell. f are the facts of the copy.
func (s *Stopped) CheckSitesUnused(ctx context.Context, dial Dialer, old OldSite, f sites.Facts) error {
	return caller{s.dir, dial, old}.checkSitesUnused(ctx, f)
}

// Site returns the facts of the copy.
func (s *Stopped) Site(ctx context.Context) (sites.Facts, error) {
	if err := backup.PlaceSeed(s.dir); err != nil {
		return sites.Facts{}, err
	}
	return backup.ReadSite(ctx, s.dir), nil
}

func (c caller) checkSitesUnused(ctx context.Context, f sites.Facts) error {
	asking, cancel := context.WithTimeout(ctx, AnswerWait)
	defer cancel()
	var all sites.Facts
	all.AddEarlier(f.Earlier)
	all.AddEarlier(c.old.addresses())
	errs := make([]error, len(all.Earlier))
	var calls sync.WaitGroup
	for i, to := range all.Earlier {
		calls.Go(func() { errs[i] = c.checkSiteUnused(asking, to, f.Number) })
	}
	calls.Wait()
	return cmp.Or(cmp.Or(errs...), context.Cause(ctx))
}

// checkSiteUnused checks one address for a copy of the site with the given number.
func (c caller) checkSiteUnused(ctx context.Context, to protocol.SiteAddress, number uint32) error {
	var a protocol.RetireSiteAnswer
	err := c.call(ctx, &to, func(conn siteConn) (err error) {
		a, err = conn.retire(protocol.RetireSiteRequest{}) // this changes nothing
		return err
	})
	if err != nil && !errors.Is(err, errCannotRetire) {
		return nil
	}
	// The source had replaced an older site already, so one that has returned must not keep this copy from stopping it.
	isOlder := a.Site != 0 && a.Site < number
	// The promotion that completes a move gives the source a provisional successor, until a promoted broker tells it.
	isOnlyClaimed := a.Claim != 0 && a.Successor == a.Site+1
	switch {
	case a.Final == 0 && a.Successor == 0 && !isOlder:
		return fmt.Errorf("%w: the source serves at %s. To take over, stop it first", ErrSiteInUse, to.Addr)
	case a.Successor > number && !isOnlyClaimed:
		return fmt.Errorf("%w: the broker at %s says that another site has replaced the source. "+
			"If that site is lost too, stop that broker first", ErrSiteInUse, to.Addr)
	}
	return nil
}

// CheckFirstStart repeats the check of a promotion, if no broker has led on the directory since. If a site is in use, it
// makes the directory a standby's again, so that no later start succeeds merely because that site is restarting. The
// error then wraps ErrSiteInUse.
func CheckFirstStart(ctx context.Context, dir string, dial Dialer) error {
	if !awaitsFirstStart(dir) {
		return nil
	}
	old, err := readOldSite(dir)
	if err != nil || len(old.Addrs) == 0 { // a drill has no old site
		return err
	}
	inUse := caller{dir, dial, old}.checkSitesUnused(ctx, backup.ReadSite(ctx, dir))
	if !errors.Is(inUse, ErrSiteInUse) {
		return inUse
	}
	if err := undoPromotion(dir, old); err != nil {
		return fmt.Errorf("%w. The promotion cannot be undone, so keep this broker from starting again: %w", inUse, err)
	}
	return fmt.Errorf("%w. The promotion is undone, so the standby can follow again, and no broker starts here "+
		"until you run: leasemq standby promote --data %s", inUse, dir)
}

func awaitsFirstStart(dir string) bool {
	origin, _ := os.ReadFile(journal.CutFile(dir)) // the broker reports other errors than a missing file
	_, isPromoted := sites.ParsePromotion(string(origin))
	return isPromoted
}

func undoPromotion(dir string, old OldSite) error {
	lock, err := lockDirectory(dir)
	if err != nil {
		return err
	}
	defer lock.Close()
	if !awaitsFirstStart(dir) {
		return errors.New("another broker has started on the directory")
	}
	if old.Standby == nil { // a promotion by 0.11 has not kept the mark
		key, err := readKey(dir)
		if err != nil {
			return err
		}
		old.Standby = &Mark{ID: rand.Uint64(), Source: strings.Join(old.Addrs, ","), Identity: sites.Identity(key), Copied: true}
	}
	return old.Standby.write(dir)
}
