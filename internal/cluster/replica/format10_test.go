package replica

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/codec"
)

// version10 is like version9, but its cluster has agreed on format 10. It also has users, and holds what writeVersion10
// leaves. It has no RESULT_COPY, for the reason for which version9 has no TRACED_HISTORY.
const version10 = "testdata/version10.zip"

const archivePassword = "the password of the archive"

// archiveLogin also opens the archives that have no users.
var archiveLogin = client.LoginAs("root", archivePassword)

// addUsersOfVersion10 adds the first user, as whom the story continues.
func (s *story) addUsersOfVersion10() {
	must(s.t, admin.AddUser(s.ctx, s.Client, "root", archivePassword, nil))
	s.login = archiveLogin
	s.Client = s.dial(s.connect)
	s.producer = s.Producer(client.ProducerOptions{Compression: client.CompressNone})
}

// writeVersion10 leaves a user with the right to cancel, and a job that has died before its first delivery. The result
// of writeVersion9 gets its duration and worker from the format alone.
func (s *story) writeVersion10(prefix string) {
	t, name := s.t, prefix+"missed"
	right, err := admin.ParseRight("cancel topic:" + name)
	must(t, err)
	must(t, admin.AddUser(s.ctx, s.Client, name, archivePassword, nil, right))

	s.createJobs(name, client.TopicOptions{}, client.GroupOptions{}, &client.Message{UniqueKey: "key", StartWithin: time.Second})
	_, err = s.Wait(s.ctx, client.JobRef{Topic: name, UniqueKey: "key"})
	must(t, err)
}

// wantVersion10 checks what writeVersion10 has left.
func (s *story) wantVersion10(prefix string) {
	t, name := s.t, prefix+"missed"
	users, err := admin.Users(s.ctx, s.Client)
	if err != nil || !slices.ContainsFunc(users, func(u admin.User) bool { return fmt.Sprint(u.Rights) == "[cancel topic:"+name+"]" }) {
		t.Errorf("no user may cancel in %s: %+v, %v", name, users, err)
	}
	if dead, err := admin.CountDead(s.ctx, s.Client, name, name); err != nil || dead != 1 {
		t.Errorf("the group %s has %d dead letters, want 1: %v", name, dead, err)
	}
	if end, err := s.Wait(s.ctx, client.JobRef{Topic: prefix + "done", UniqueKey: "key"}); err != nil || end.ConsumerID == "" {
		t.Errorf("the result of %sdone does not name its worker: %+v, %v", prefix, end, err)
	}
}

func TestDirectoriesOfVersion10(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := openArchive(t, version10, func(x *node) { x.wantKinds(codec.TypeTimedResult) })
		for _, prefix := range []string{"old-", "new-"} {
			s.wantVersion9(prefix)
			s.wantVersion10(prefix)
		}
		s.wantEqualNodes()
	})
}
