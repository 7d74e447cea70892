package main

import (
	"fmt"
	"strings"

	"github.com/spf13/pflag"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

// profileFlag is a flag that selects a named set of rules. The flags of single rules override it.
type profileFlag struct {
	find    func(name string) (*protocol.Profile, error)
	names   []string
	profile *protocol.Profile // nil if the flag was not given
}

func newProfileFlag(flags *pflag.FlagSet) *profileFlag {
	f := &profileFlag{find: protocol.ProfileNamed, names: protocol.NamesOfProfiles(protocol.Profiles)}
	var usage []string
	for i := range protocol.Profiles {
		p := &protocol.Profiles[i]
		usage = append(usage, fmt.Sprintf("%s is for %s: %s", p.Name, p.Meaning, flagsOf(p)))
	}
	flags.Var(f, "profile", "named set of rules; other flags override single rules. "+strings.Join(usage, "; "))
	return f
}

func newHeartbeatsFlag(flags *pflag.FlagSet) *profileFlag {
	f := &profileFlag{find: protocol.HeartbeatsNamed, names: protocol.NamesOfProfiles(protocol.Heartbeats)}
	var usage []string
	for i := range protocol.Heartbeats {
		p := &protocol.Heartbeats[i]
		usage = append(usage, fmt.Sprintf("%s (%s): %s", p.Name, p.Meaning, flagsOf(p)))
	}
	flags.Var(f, "heartbeats",
		"named heartbeat interval and session timeout; their own flags override it. "+strings.Join(usage, "; "))
	return f
}

// flagsOf returns the command-line flags that are equivalent to p.
func flagsOf(p *protocol.Profile) string {
	var flags []string
	rules := p.Rules.WithDefaults()
	for i := range protocol.Rules {
		x := &protocol.Rules[i]
		value := x.Text(x.Get(&rules))
		switch v := x.Get(&p.Rules); {
		case v == 0:
			continue
		case v == x.Unlimited:
			value = fmt.Sprint(unlimited)
		}
		flags = append(flags, "--"+x.Flag+" "+value)
	}
	return strings.Join(flags, " ")
}

func (f *profileFlag) Type() string    { return strings.Join(f.words(), "|") }
func (f *profileFlag) words() []string { return f.names }

func (f *profileFlag) String() string {
	if f.profile == nil {
		return ""
	}
	return f.profile.Name
}

func (f *profileFlag) Set(name string) (err error) {
	f.profile, err = f.find(name)
	return err
}

// complete returns r with its unset rules filled in from the profile.
func (f *profileFlag) complete(r client.GroupRules) client.GroupRules {
	if f.profile == nil {
		return r
	}
	return f.profile.Complete(r)
}
