package replica

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
)

// version13 is like version12, but its cluster has agreed on format 13. It also holds what writeVersion13 leaves.
const version13 = "testdata/version13.zip"

// writeVersion13 leaves a delayed job that has replaced another, and has outlived its key.
func (s *story) writeVersion13(prefix string) {
	s.createJobs(prefix+"replaced", client.TopicOptions{UniqueKeyFor: time.Millisecond}, client.GroupOptions{},
		&client.Message{UniqueKey: "k", Delay: time.Hour, Body: []byte("first")},
		&client.Message{UniqueKey: "k", Delay: time.Hour, Body: []byte("second"), Replace: true})
}

func TestDirectoriesOfVersion13(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := openArchive(t, version13, func(x *node) { x.wantKinds(codec.TypeBackup) })
		for i, name := range []string{"old-replaced", "new-replaced"} {
			_, err := s.Producer(client.ProducerOptions{}).Send(s.ctx, &client.Message{Topic: name, UniqueKey: "k", Replace: true})
			must(t, err)
			if n := s.awaitLeader().metric("delay_recalled"); n != uint64(i+1) {
				t.Errorf("after the send to %s, %d jobs have been replaced", name, n)
			}
		}
	})
}
