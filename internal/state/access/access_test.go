package access

import (
	"strings"
	"testing"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// TestMay checks that a right covers the names that match its pattern, and implies the lesser rights.
func TestMay(t *testing.T) {
	const (
		topics, groups, both = protocol.NamesOfTopics, protocol.NamesOfGroups, protocol.NamesOfAll
		send, consume, look  = protocol.MaySend, protocol.MayConsume, protocol.MayLook
		manage               = protocol.MayManage
	)
	for _, x := range []struct {
		right  string
		action uint8
		of     protocol.NamesOf
		name   string
		want   bool
	}{
		{"send topic:orders*", send, topics, "orders", true},
		{"send topic:orders*", send, topics, "orders.paid", true},
		{"send topic:orders*", send, topics, "my-orders", false},
		{"send topic:orders*", send, topics, "", false},
		{"send topic:orders*", look, topics, "orders", false},
		{"send topic:orders", send, groups, "orders", false},
		{"consume group:bill?ng", look, groups, "billing", true},
		{"consume group:bill?ng", consume, groups, "billng", false},
		{"consume group:billing", manage, groups, "billing", false},
		{"look *", look, topics, "", true},
		{"look *", look, both, "", true},
		{"look topic:*", look, both, "", false},
		{"look topic:*", look, topics, "%DLQ%billing", true},
		{"send,look *", send, topics, "x", true},
		{"send,look *", consume, topics, "x", false},
		{"manage topic:*", send, topics, "x", true},
		{"manage topic:*", manage, both, "", false},
		{"manage *", manage, both, "", true},
	} {
		right, err := protocol.ParseRight(x.right)
		if err != nil || right.String() != x.right {
			t.Fatalf("%q is read as %q, %v", x.right, right, err)
		}
		u := User{Rights: []protocol.UserRight{right}}
		if got := u.May(x.action, x.of, x.name); got != x.want {
			t.Errorf("%q allows %d of %q: %t", x.right, x.action, x.name, got)
		}
	}
	for _, text := range []string{"", "send", "send topic:", "sell topic:x", "send topic:a/b", "send, topic:x", "send topic:[a]", "send x y"} {
		if x, err := protocol.ParseRight(text); err == nil {
			t.Errorf("%q is read as %+v", text, x)
		}
	}
}

func TestTheErrorForAnUnknownActionListsAllActions(t *testing.T) {
	_, err := protocol.ParseRight("signals *")
	all, _, _ := strings.Cut(protocol.UserRight{Actions: 0xff}.String(), " ")
	if want := strings.ReplaceAll(all, ",", ", "); err == nil || !strings.HasSuffix(err.Error(), want) {
		t.Errorf("the error %q does not list %s", err, want)
	}
}

// TestTable checks that invalid records change nothing, and that loading the rows reproduces the table.
func TestTable(t *testing.T) {
	table := New()
	put := func(op codec.Op, id uint32, name string, fits bool) {
		t.Helper()
		before, violations := table.Hash(), table.Violations()
		u := User{ID: id, Name: name, Rights: []protocol.UserRight{{Actions: protocol.MayLook, Pattern: "*"}}, Secret: protocol.UserSecret{Iterations: uint32(op)}}
		table.Apply(u.Record(op))
		if got := table.Violations() == violations; got != fits || fits == (table.Hash() == before) {
			t.Errorf("operation %d of user %d %q fits: %t", op, id, name, got)
		}
	}
	put(codec.OpUpdate, 1, "a", false)
	put(codec.OpCreate, 1, "a", true)
	old := table.Rules()
	put(codec.OpCreate, 2, "a", false)
	put(codec.OpCreate, 3, "b", false)
	put(codec.OpCreate, 2, "b", true)
	put(codec.OpUpdate, 2, "a", false)
	put(codec.OpUpdate, 2, "b", true)
	put(codec.OpDelete, 1, "a", true)
	put(codec.OpCreate, 1, "a", false) // ids are not reused
	if old.Len() != 1 {
		t.Errorf("rules that somebody reads have changed: %d users", old.Len())
	}
	loaded, bytes := New(), int64(0)
	if err := table.Rules().Rows(func(kind codec.RowKind, row []byte) error {
		bytes += int64(2 + len(row))
		return loaded.Load(kind, row)
	}); err != nil {
		t.Fatal(err)
	}
	if loaded.Hash() != table.Hash() || loaded.NextID() != 3 || loaded.RowBytes() != table.RowBytes() || bytes != table.RowBytes() {
		t.Errorf("%d bytes of rows, next id %d", bytes, loaded.NextID())
	}
}
