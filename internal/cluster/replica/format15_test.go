package replica

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/sites"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// version15 is like version14, but its cluster has agreed on format 15. It also holds what writeVersion15 leaves.
const version15 = "testdata/version15.zip"

// writeVersion15 leaves the address of an earlier site, and a group whose operator has set rates per minute and per hour.
func (s *story) writeVersion15(prefix string) {
	keyFile, err := os.ReadFile(filepath.Join(s.first.dir, "receipt.key"))
	must(s.t, err)
	compare := protocol.CompareSitesRequest{Earlier: []protocol.SiteAddress{{Addr: prefix + "main:7651"}}}
	compare.Proof = sites.Prover(keyFile[:lease.KeyBytes]).OfComparison(compare)
	s.call(protocol.OpCompareSites, &compare, new(protocol.CompareSitesAnswer))

	name := prefix + "quotas"
	s.createJobs(name, client.TopicOptions{}, client.GroupOptions{MaxKeyRate: 20, KeyRatePer: time.Minute},
		&client.Message{OrderKey: "a"})
	s.call(protocol.OpSetKeyLimit, &protocol.SetKeyLimitRequest{
		Running: protocol.UnlimitedPerKey, PerSecond: 100, PeriodMs: uint32(time.Hour.Milliseconds()), Group: name, Key: "a",
	}, nil)
}

// wantKindsOfVersion15 fails if the disk of a stopped node lacks a record or a row that format 15 has added.
func (x *node) wantKindsOfVersion15() {
	x.wantRecordsAndRows(
		[]codec.Type{codec.TypeKeyRate, codec.TypeOtherSites, codec.TypeSources},
		[]codec.RowKind{codec.RowKeyRate, codec.RowOtherSites, codec.RowSources},
	)
}

func TestDirectoriesOfVersion15(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := openArchive(t, version15, (*node).wantKindsOfVersion15)
		for _, prefix := range []string{"old-", "new-"} {
			name := prefix + "quotas"
			rules, err := clienthook.Of(s.Client).GroupRules(s.ctx, name)
			if err != nil || rules.MaxKeyRate != 20 || rules.KeyRatePerMs != uint32(time.Minute.Milliseconds()) {
				t.Errorf("the group %s has the rules %+v, %v", name, rules, err)
			}
			var keys protocol.ListKeysAnswer
			s.call(protocol.OpListKeys, &protocol.NameRequest{Name: name}, &keys)
			if !slices.Equal(keys.PeriodsMs, []uint32{uint32(time.Hour.Milliseconds())}) || keys.Rows[0].PerSecond != 100 {
				t.Errorf("the group %s has the keys %+v", name, keys)
			}
			var sources protocol.ShowSourcesAnswer
			s.call(protocol.OpShowSources, &protocol.NameRequest{Name: name}, &sources)
			if !slices.ContainsFunc(sources.Rules, func(r protocol.RuleSource) bool { return r.Source == protocol.SourceOperator }) {
				t.Errorf("no rule of the group %s is the operator's: %+v", name, sources)
			}
			s.call(protocol.OpForgetSite, &protocol.ForgetSiteRequest{Addr: prefix + "main:7651"}, nil) // refuses an unknown address
		}
		s.wantEqualNodes()
	})
}
