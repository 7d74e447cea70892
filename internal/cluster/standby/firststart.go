package standby

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/leasemq/leasemq/internal/admin/backup"
	"github.com/leasemq/leasemq/internal/state/sites"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/protocol"
)

// A promoted broker stops every site that it reaches. Until it has served, nothing speaks for its data, so the promotion
// and the first start both give way to a site that is still in use. So does a return to old data, which may be a
// mere copy of that site.

// AnswerWait bounds a question to a site that may be down. It allows for an election.
const AnswerWait = 3 * time.Second

// earlierDialWait bounds the connection to a site before the source. Its address may drop packets for good, and clients
// have no broker meanwhile, even in a planned move. It allows for one lost packet, which TCP repeats after a second.
const earlierDialWait = 1500 * time.Millisecond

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
	return c.askSites(ctx, f, 0, func(addr string, a protocol.RetireSiteAnswer) error {
		// The promotion that completes a move gives the source a provisional successor, until a promoted broker tells it.
		isOnlyClaimed := a.Claim != 0 && a.Successor == a.Site+1
		switch {
		case serves(a) && slices.Contains(c.old.Addrs, addr):
			return fmt.Errorf("%w: the source serves at %s. To take over, stop it first", ErrSiteInUse, addr)
		case serves(a) && !isOlder(a, f.Number):
			return fmt.Errorf("%w: %s", ErrSiteInUse, describeRival(addr))
		case a.Successor > f.Number && !isOnlyClaimed:
			return fmt.Errorf("%w: the broker at %s says that another site has replaced the source. "+
				"If that site is lost too, stop that broker first", ErrSiteInUse, addr)
		}
		return nil
	})
}

// CheckReturn returns an error if the broker on dir would stop a site that is in use by raising its own number. The broker
// has the facts f, and epoch is its protocol.HelloAnswer.Epoch.
func CheckReturn(ctx context.Context, dir string, dial Dialer, f sites.Facts, epoch uint32) error {
	old, _ := readOldSite(dir) // the Retirer reports a damaged file, and does not tell its addresses
	return caller{dir, dial, old}.askSites(ctx, f, epoch, func(addr string, a protocol.RetireSiteAnswer) error {
		if serves(a) && !isOlder(a, f.Number) {
			return errors.New("this broker would stop a site that is in use: " + describeRival(addr))
		}
		return nil
	})
}

func serves(a protocol.RetireSiteAnswer) bool { return a.Final == 0 && a.Successor == 0 }

// isOlder reports whether the site with the given number has replaced the one that has answered. Such a site may have
// returned, and must not keep its successors from stopping it.
func isOlder(a protocol.RetireSiteAnswer, number uint32) bool { return a.Site != 0 && a.Site < number }

func describeRival(addr string) string {
	return "a broker with the same identity serves at " + addr + ". For a test system, restore the backup again with " +
		"--new-identity. To replace that site and give up its data, stop it first"
}

// askSites asks each address that a site with the facts f would tell, and returns the first error that judge finds in an
// answer. ownEpoch is that of the site's own broker, which is not asked, or 0 if none runs.
func (c caller) askSites(ctx context.Context, f sites.Facts, ownEpoch uint32,
	judge func(addr string, a protocol.RetireSiteAnswer) error,
) error {
	asking, cancel := context.WithTimeout(ctx, AnswerWait)
	defer cancel()
	var all sites.Facts
	all.AddEarlier(f.Earlier)
	all.AddEarlier(c.old.addresses())
	errs := make([]error, len(all.Earlier))
	var calls sync.WaitGroup
	for i, to := range all.Earlier {
		via := c
		if !slices.Contains(c.old.Addrs, to.Addr) {
			via.dial = c.dialBriefly
		}
		calls.Go(func() {
			var a protocol.RetireSiteAnswer
			err := via.call(asking, &to, func(conn siteConn) (err error) {
				if ownEpoch != 0 && conn.epoch == ownEpoch && conn.site == f.Number {
					return errAbsent
				}
				a, err = conn.retire(protocol.RetireSiteRequest{}) // this changes nothing
				return err
			})
			if err == nil || errors.Is(err, errCannotRetire) {
				errs[i] = judge(to.Addr, a)
			}
		})
	}
	calls.Wait()
	return cmp.Or(cmp.Or(errs...), context.Cause(ctx))
}

func (c caller) dialBriefly(ctx context.Context, addr string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, earlierDialWait)
	defer cancel()
	return c.dial(ctx, addr)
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
