// Package front connects the event loops of a network server to a node. It keeps the state of connections, logs clients
// in, checks their rights and limits, passes their requests to packages query and leader, and sends the answers.
//
// A request is decoded on its event loop, without a lock. The requests of one network read are then decided under one
// hold of the journal lock. An answer is sent when the log is stable up to the answer's gate. No goroutine blocks
// meanwhile: gated answers wait in their loop, and pops wait in the leader.
//
// Methods run without the journal lock and take it where they need it, unless they say otherwise. The interfaces of
// packages leader and request say which of their methods are called under it.
package front

import (
	"errors"
	"sync/atomic"

	"github.com/leasemq/leasemq/broker/internal/leader"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/query"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/protocol"
)

// Front is the state that all event loops of a node share.
type Front struct {
	*node.Node
	Queries *query.Queries

	leader   atomic.Pointer[leader.Leader] // nil while the node does not lead
	queries  [256]leader.Handler
	needs    [256]func(*leader.Request) request.Right // nil: the request needs no right
	loopList atomic.Pointer[[]*Loop]                  // replaced under the journal lock, never changed

	connected    connectedSessions
	clients      clients
	usages       usages
	sends        sendCounter
	sendShare    sendShare
	MaxStrangers int // the most connections that may be waiting to log in

	unencoded    atomic.Int64  // bytes of granted pops that wait for their connection's turn
	opened       atomic.Uint64 // connections since the start
	wills        atomic.Int64  // connections that carry a will
	relayedWills atomic.Int64  // those among them that a follower relays

	markerRound atomic.Uint64                        // number of the newest round of CheckSuspects
	suspected   atomic.Pointer[[2][]*heartbeat.Live] // the sessions of that round
}

// New returns the front of a node that is about to be opened.
func New(nd *node.Node) *Front {
	fr := &Front{Node: nd, MaxStrangers: mostStrangers()}
	fr.loopList.Store(&[]*Loop{})
	fr.Queries = query.New(&nd.Reader, fr.addStats, nd.Options.FrontStats)
	fr.Queries.Members = nd.Options.Members
	for code, h := range fr.Queries.Handlers() {
		fr.queries[code] = leader.Adapt(h)
	}
	for code, needs := range rights() {
		fr.needs[code] = needs
	}
	return fr
}

// Lead makes the node the leader, after which all requests are served.
func (fr *Front) Lead() error {
	if fr.Leader() != nil {
		return errors.New("broker: the engine leads already")
	}
	fr.initSendShare()
	ld, err := leader.Lead(fr.Node, fr)
	if err != nil {
		return err
	}
	fr.Lock()
	defer fr.Unlock()
	fr.Queries.SetLeader(ld)
	fr.leader.Store(ld)
	if !fr.Options.Manual {
		fr.Later(fr.Queries.Sampler.Start)
	}
	return nil
}

// Leader returns the leader, or nil while the node does not lead.
func (fr *Front) Leader() *leader.Leader { return fr.leader.Load() }

// handler returns the handler of an opcode, or the refusal of the request. This is the one check that keeps a node that
// does not lead from serving anything but queries.
func (fr *Front) handler(code protocol.Opcode) (*leader.Handler, error) {
	if h := &fr.queries[code]; h.Decide != nil {
		return h, nil
	}
	ld := fr.Leader()
	if ld == nil {
		return nil, journal.ErrNotLeading
	}
	if h := ld.Handler(code); h != nil {
		return h, nil
	}
	return nil, &protocol.RequestError{
		Status: protocol.Unsupported, Reason: protocol.ReasonUnknownOpcode, Message: "opcode " + code.String() + " is not served",
	}
}

func (fr *Front) loops() []*Loop { return *fr.loopList.Load() }

func (fr *Front) addStats(add func(string, uint64)) {
	add("logins_limited", fr.Options.LoginLimit.Refusals())
	add("metrics_tokens_wrong", fr.Options.LoginLimit.WrongTokens())
	add("wills", uint64(fr.wills.Load()))
	fr.userLimitStats(add)
	fr.callStats(add)
}

// Committed implements node.Front.
func (fr *Front) Committed() {
	ld := fr.Leader()
	serve := ld != nil && ld.HasWaitingPops()
	for i, l := range fr.loops() {
		if l.pending.Load() > 0 || l.stalled.Load() || serve && i == 0 {
			l.wake()
		}
	}
}

// RoomFreed implements node.Front.
func (fr *Front) RoomFreed() {
	for _, l := range fr.loops() {
		if l.stalled.Load() {
			l.wake()
		}
	}
}

// IndexLoaded implements node.Front.
func (fr *Front) IndexLoaded() {
	if ld := fr.Leader(); ld != nil {
		ld.IndexLoaded()
	}
	if loops := fr.loops(); len(loops) > 0 {
		loops[0].wake()
	}
	fr.RoomFreed()
}

// StoreFailed implements node.Front.
func (fr *Front) StoreFailed() {
	for _, l := range fr.loops() {
		l.wake()
	}
}

// CallAdvance implements leader.Front.
func (fr *Front) CallAdvance() {
	if loops := fr.loops(); len(loops) > 0 {
		loops[0].wakeSoon()
	}
}

// Tick implements leader.Front.
func (fr *Front) Tick(heldBack bool) {
	fr.updateSendShare()
	for _, l := range fr.loops() {
		if l.ticked.Store(true); heldBack { // no event reports that the kernel has accepted output
			l.wakeSoon()
		}
	}
}
