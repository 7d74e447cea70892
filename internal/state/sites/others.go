package sites

import (
	"fmt"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// ServeAgainCommand makes a site that another one has stopped the current site.
const ServeAgainCommand = "leasemq broker move --cancel --force"

// Stop says how a site has learned that it was replaced. It is zero if the log's format could not store that.
type Stop struct {
	By   string // the address from which the higher number came
	AtMs uint64 // wall clock, ms since 1970
}

// KnowsOthers reports whether the site knows of a standby, of an earlier site or of a successor.
func (f *Facts) KnowsOthers() bool { return len(f.Standbys)+len(f.Earlier) > 0 || f.HasMoved() }

// AddEarlier adds addresses to Earlier, or renews them. The oldest ones give way beyond protocol.MaxEarlierSites.
func (f *Facts) AddEarlier(addrs []protocol.SiteAddress) {
	for _, x := range addrs {
		f.ForgetEarlier(x.Addr)
		f.Earlier = append(f.Earlier, x)
	}
	f.Earlier = f.Earlier[max(len(f.Earlier)-protocol.MaxEarlierSites, 0):]
}

// ForgetEarlier removes an address from Earlier, and reports whether it was there.
func (f *Facts) ForgetEarlier(addr string) bool {
	before := len(f.Earlier)
	f.Earlier = slices.DeleteFunc(f.Earlier, func(x protocol.SiteAddress) bool { return x.Addr == addr })
	return len(f.Earlier) < before
}

// WhyStopped tells a user why a site that has moved refuses changes, and which command ends that.
func (f *Facts) WhyStopped() string {
	if f.Successor == 0 {
		return "the broker has handed over to its standby, and accepts no changes. " +
			"To call the move off before the promotion, run 'leasemq broker move --cancel'"
	}
	who := ""
	if f.Stop != (Stop{}) {
		who = fmt.Sprintf(" since %s stopped it at %s,", f.Stop.By, protocol.TextOfMoment(f.Stop.AtMs))
	}
	return "this site accepts no changes" + who + " because a newer site has replaced it. " +
		"To stop the newer site, give up its data and serve here again, run '" + ServeAgainCommand + "'. " +
		"For a test system, restore the backup with --new-identity instead"
}

// ApplyOthers sets the facts that an OTHER_SITES record stores.
func (f *Facts) ApplyOthers(r *codec.OtherSites) {
	f.Stop, f.Earlier = Stop{string(r.StoppedBy), r.StoppedAtMs}, nil
	for _, x := range r.Earlier {
		f.Earlier = append(f.Earlier, protocol.SiteAddress{TLS: x.TLS, Addr: string(x.Addr), ServerName: string(x.ServerName)})
	}
}

// OthersRecord returns the record that stores the facts that Record leaves out.
func (f *Facts) OthersRecord() *codec.OtherSites {
	r := &codec.OtherSites{StoppedAtMs: f.Stop.AtMs, StoppedBy: []byte(f.Stop.By)}
	for _, x := range f.Earlier {
		r.Earlier = append(r.Earlier, codec.SiteAddress{TLS: x.TLS, Addr: []byte(x.Addr), ServerName: []byte(x.ServerName)})
	}
	return r
}
