package replica

import (
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

func TestAClusterOfAnOlderFormatAppliesDeclarationsWithItsOwnRecords(t *testing.T) {
	t.Parallel()
	tell(t, inUpgrade, func(t *testing.T, s *story) {
		s.wantFormat(15)
		start := func(stated protocol.GroupRules) *client.Session {
			d := protocol.DeclareRequest{Create: true, Group: "g", Topic: "jobs", Rules: stated.Values(), Tags: []string{"paid"}}
			s.call(protocol.OpDeclare, &d, new(protocol.DeclareAnswer))
			session, err := s.Register(s.ctx, "g", client.RegisterOptions{})
			must(t, err)
			d.Session = session.ID()
			s.call(protocol.OpDeclare, &d, new(protocol.DeclareAnswer))
			return session
		}
		silent, canary := start(protocol.GroupRules{}), start(protocol.GroupRules{MaxPerKey: 2})
		defer silent.Close(s.ctx)
		s.call(protocol.OpPop, &protocol.PopRequest{Session: silent.ID(), Topic: "jobs", Max: 1, FilterTags: []string{"paid"}}, new(protocol.PopAnswer))
		must(t, canary.Close(s.ctx))
		time.Sleep(time.Minute)
		shown, err := plumbing.ShowGroup(s.ctx, s.Client, "g")
		if must(t, err); shown.Rules.MaxPerKey != 2 {
			t.Errorf("the limit is %d, although the format cannot store its earlier value", shown.Rules.MaxPerKey)
		}

		log, err := mmaplog.OpenReader(s.leader().disk, s.leader().dir)
		must(t, err)
		defer log.Close()
		numSources := 0
		_, err = log.Scan(0, func(rec mmaplog.Record) error {
			var sources codec.Sources
			switch rec.Header.Type {
			case codec.TypeWorker:
				t.Error("the log has a WORKER record")
			case codec.TypeSources:
				numSources++
				must(t, sources.Decode(rec.Payload))
			}
			for _, x := range sources.Entries {
				if x.Kind > codec.SourceOverriddenValue || sources.Topic != 0 {
					t.Errorf("the log has the source %+v for topic %d", x, sources.Topic)
				}
			}
			return nil
		})
		if must(t, err); numSources == 0 {
			t.Error("the log has no SOURCES record")
		}
	})
}
