package standby

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/leasemq/internal/admin/backup"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/internal/testing/testsize"
)

// settleTime lets a number travel from one site through a second to a third.
const settleTime = 3 * presentPause

// intent is what the operator has last done with the data of a directory.
type intent struct {
	turn    int  // counts the promotions and the ways back
	isMoved bool // by plan
}

// machine is an address with a data directory.
type machine struct {
	intent
	addr       string
	dir        string
	follows    string // the address of the source, if dir is a standby's
	broker     atomic.Pointer[site]
	isCutOff   atomic.Bool
	stopCalls  func()
	backups    []string
	backupFrom map[string]intent
}

// operator runs three sites, and remembers which of them must serve.
type operator struct {
	t        *testing.T
	rnd      *rand.Rand
	machines []*machine
	turns    int
	current  *machine // of those that have started, the one with the latest turn
}

func (o *operator) dialerOf(from *machine) Dialer {
	return func(ctx context.Context, addr string) (net.Conn, error) {
		to := o.machines[slices.IndexFunc(o.machines, func(m *machine) bool { return m.addr == addr })]
		if s := to.broker.Load(); s != nil && (to == from || !to.isCutOff.Load() && !from.isCutOff.Load()) {
			return s.dialRaw(ctx, addr)
		}
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}
	}
}

func (o *operator) boot(m *machine) {
	if m.dir == "" || m.follows != "" || m.broker.Load() != nil {
		return
	}
	err := CheckFirstStart(o.t.Context(), m.dir, o.dialerOf(m))
	if errors.Is(err, ErrSiteInUse) {
		o.t.Logf("%s does not boot: %v", m.addr, err)
		mark, err := readMark(m.dir)
		must(o.t, err)
		m.follows = mark.Source
		return
	}
	must(o.t, err)
	o.t.Logf("%s boots", m.addr)
	s := startSite(o.t, m.dir)
	m.broker.Store(s)
	ctx, cancel := context.WithCancel(o.t.Context())
	var calling sync.WaitGroup
	calling.Go(func() { s.retirer(slog.New(slog.DiscardHandler), o.dialerOf(m)).Run(ctx) })
	m.stopCalls = func() { cancel(); calling.Wait() }
	if o.current == nil || m.turn > o.current.turn {
		o.current = m
	}
}

func (o *operator) halt(m *machine) {
	s := m.broker.Swap(nil)
	if s == nil {
		return
	}
	o.t.Logf("%s halts", m.addr)
	m.stopCalls()
	if o.rnd.IntN(2) == 0 { // the next start reads a snapshot
		s.stop()
		return
	}
	must(o.t, s.engine.Log().Sync())
	s.crash()
}

// copyTo gives a machine the copy of a standby, unless that would delete the current data. With move, the source moves.
func (o *operator) copyTo(m, source *machine, move bool) (isCopied bool) {
	s := source.broker.Load()
	if m == source || m == o.current || s == nil || s.stat("handed_over") != 0 {
		return false
	}
	o.t.Logf("%s copies %s; move: %v", m.addr, source.addr, move)
	o.halt(m)
	r := startStandby(s, testdir.New(o.t))
	r.catchUp()
	if move {
		s.move()
		source.isMoved = true
	}
	r.stop()
	mark, err := readMark(r.dir)
	must(o.t, err)
	mark.Source = source.addr
	must(o.t, mark.write(r.dir))
	m.dir, m.follows = r.dir, source.addr
	return true
}

func (o *operator) promote(m *machine) {
	if m.follows == "" {
		return
	}
	ctx, old := o.t.Context(), OldSite{Addrs: []string{m.follows}}
	s, err := OpenStopped(m.dir)
	must(o.t, err)
	defer s.Close()
	facts, err := s.Site(ctx)
	must(o.t, err)
	if err = s.CheckSitesUnused(ctx, o.dialerOf(m), old, facts); err == nil && s.Moved {
		err = s.ConfirmMove(ctx, Route{Dial: o.dialerOf(m)}, old.Addrs, true)
	}
	if err != nil && err != ErrUnconfirmed {
		o.t.Logf("%s is not promoted: %v", m.addr, err)
		return
	}
	o.t.Logf("%s is promoted", m.addr)
	must(o.t, s.Promote(ctx, time.Now(), Promotion{Source: old}))
	o.turns++
	m.follows, m.intent = "", intent{turn: o.turns}
}

// returnTo takes the way back, which the manual repeats for a site that has moved.
func (o *operator) returnTo(m *machine) {
	if s := m.broker.Load(); s != nil {
		o.t.Logf("the operator returns to %s", m.addr)
		must(o.t, errors.Join(s.cancelMove(true), s.cancelMove(true)))
		o.turns++
		m.intent, o.current = intent{turn: o.turns}, m
	}
}

func (o *operator) backUp(m *machine) {
	if s := m.broker.Load(); s != nil {
		saved := testdir.New(o.t)
		_, err := backup.ToDirectory(o.t.Context(), s.Client, saved, backup.Options{})
		must(o.t, err)
		m.backups, m.backupFrom[saved] = append(m.backups, saved), m.intent
	}
}

// restore replaces the data of a machine with one of its backups. Older data replaces the current site by the way back.
func (o *operator) restore(m *machine) {
	if len(m.backups) == 0 {
		return
	}
	saved := m.backups[o.rnd.IntN(len(m.backups))]
	o.t.Logf("%s is restored to turn %d", m.addr, m.backupFrom[saved].turn)
	o.halt(m)
	m.dir, m.follows = filepath.Join(testdir.New(o.t), "data"), ""
	_, err := backup.FromDirectory(o.t.Context(), saved, m.dir, nil, backup.ReplaceOriginal)
	must(o.t, err)
	before := m.intent
	if m.intent = m.backupFrom[saved]; m == o.current && m.intent != before {
		o.boot(m)
		o.returnTo(m)
	}
}

func (o *operator) step() {
	m, other := o.machines[o.rnd.IntN(len(o.machines))], o.machines[o.rnd.IntN(len(o.machines))]
	switch o.rnd.IntN(12) {
	case 0, 1:
		o.boot(m)
	case 2:
		o.halt(m)
	case 3:
		o.t.Logf("%s is cut off: %v", m.addr, !m.isCutOff.Load())
		m.isCutOff.Store(!m.isCutOff.Load())
	case 4:
		o.copyTo(m, other, false)
	case 5:
		o.promote(m)
	case 6, 7: // a take-over
		if source := o.current; o.copyTo(m, source, false) {
			o.halt(source)
			o.promote(m)
			o.boot(m)
		}
	case 8:
		if o.copyTo(m, o.current, true) {
			o.promote(m)
			o.boot(m)
		}
	case 9:
		o.backUp(m)
	case 10:
		o.restore(m)
	case 11:
		o.returnTo(m)
	}
	time.Sleep(settleTime)
}

// wantOnlyCurrentSiteServes boots all sites, and heals all links.
func (o *operator) wantOnlyCurrentSiteServes() {
	for _, i := range o.rnd.Perm(len(o.machines)) {
		o.machines[i].isCutOff.Store(false)
		o.boot(o.machines[i])
	}
	// Two sites that come from the first one may know no other address, so they need some broker there.
	if first := o.machines[0]; first.follows != "" {
		o.restore(first)
		o.boot(first)
	}
	if time.Sleep(settleTime); o.current.isMoved { // and its standby has not taken over
		o.returnTo(o.current)
		time.Sleep(settleTime)
	}
	for _, m := range o.machines {
		if s := m.broker.Load(); s != nil {
			if err := trySend(o.t, s.Client, time.Second); (err == nil) != (m == o.current) {
				o.t.Fatalf("only %s should serve, but a send to %s returns %v; its facts: %+v", o.current.addr, m.addr, err, s.engine.Site())
			}
		}
	}
}

func TestOnlyTheSiteThatWasLastMadeCurrentServes(t *testing.T) {
	const rounds, stepsPerRound = 3, 10
	first := testsize.Seed()
	for seed := first; seed < first+uint64(testsize.Choose(1, 4, 300)); seed++ {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				o := &operator{t: t, rnd: rand.New(rand.NewPCG(seed, 0))}
				for _, addr := range []string{"a", "b", "c"} {
					m := &machine{addr: addr, backupFrom: map[string]intent{}}
					o.machines = append(o.machines, m)
					defer o.halt(m)
				}
				a := o.machines[0]
				a.dir = testdir.New(t)
				o.boot(a)
				o.copyTo(o.machines[1], a, false)
				o.backUp(a)
				for range rounds {
					for range stepsPerRound {
						o.step()
					}
					o.wantOnlyCurrentSiteServes()
				}
			})
		})
	}
}
