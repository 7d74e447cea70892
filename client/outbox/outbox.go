// Package outbox sends a job within a database transaction. Add inserts the job into the table leasemq_outbox, and
// "leasemq outbox relay" sends the committed rows to the broker:
//
//	m, err := Ship.Message(ShipArgs{Order: 7}, task.OrderKey(item))
//	...
//	key, err := outbox.Postgres.Add(ctx, tx, m)
//	...
//	result, err := Ship.JobByKey(producer, key).Wait(ctx) // after the commit
//
// The job is sent at least once if the transaction commits, and never otherwise. To pass a trace context on, first store
// it in the message with otelleasemq.Properties. This package imports no database driver. See docs/outbox.md.
package outbox

import (
	"cmp"
	"context"
	"crypto/rand"
	"database/sql"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"time"
	"unicode/utf8"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/protocol"
)

// Dialect is a kind of database.
type Dialect int

// The databases that the relay supports.
const (
	Postgres Dialect = iota
	MySQL            // also MariaDB
)

// Tx is a transaction, such as a *sql.Tx. With a *sql.DB, the row is committed at once.
type Tx interface {
	ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error)
}

// Add inserts m within tx, and returns the unique key that its job will have. Pass that key to a task's JobByKey, or
// as client.JobRef.OutboxKey. Add returns the errors of NewRow and of the database.
func (d Dialect) Add(ctx context.Context, tx Tx, m *client.Message) (uniqueKey string, err error) {
	row, err := NewRow(m)
	if err != nil {
		return "", err
	}
	values := "($1, $2, $3)"
	if d == MySQL {
		values = "(?, ?, ?)"
	}
	_, err = tx.ExecContext(ctx, "INSERT INTO leasemq_outbox (token, topic, message) VALUES "+values,
		row.Token, row.Topic, row.Message)
	if err != nil {
		return "", fmt.Errorf("leasemq: insert into the outbox: %w", err)
	}
	return cmp.Or(m.UniqueKey, row.Token), nil
}

// Row has the columns to insert into leasemq_outbox, for libraries that do not use database/sql.
type Row struct {
	Token   string // a new UUID, which is the job's unique key unless the message has one
	Topic   string
	Message string // a JSON object, as for "leasemq send --format jsonl"
}

// NewRow returns the row for m. The error matches client.ErrInvalid or client.ErrTooLarge if no broker would accept m,
// if m has a Queue or Replace, or if its body exceeds 4 MiB before compression. Of several properties with one name, only the
// first is kept.
func NewRow(m *client.Message) (Row, error) {
	if err := check(m); err != nil {
		return Row{}, err
	}
	clienthook.UsesOutbox.Store(true)
	text, err := json.Marshal(toObject(m))
	return Row{Token: newToken(), Topic: m.Topic, Message: string(text)}, err
}

func check(m *client.Message) error {
	switch err := protocol.CheckName("topic", m.Topic); {
	case err != nil:
		return fmt.Errorf("%w: %w", client.ErrInvalid, err)
	case m.Queue != nil:
		return fmt.Errorf("%w: a message in the outbox cannot select a queue; use Key or OrderKey", client.ErrInvalid)
	case m.Replace:
		return fmt.Errorf("%w: a message in the outbox cannot replace a job, because the relay may send it again", client.ErrInvalid)
	case len(m.Body) > codec.MaxBody:
		return fmt.Errorf("%w: body of %d bytes, limit %d", client.ErrTooLarge, len(m.Body), codec.MaxBody)
	}
	withoutBody := *m
	withoutBody.Body = nil
	_, err := clienthook.Of[*client.Producer](nil).EncodeOffline(&withoutBody)
	return err
}

// maxTextBytes is the size above which a body is stored in base64. As a JSON string it could grow sixfold, and exceed
// the relay's limit on a row.
const maxTextBytes = 1 << 20

func toObject(m *client.Message) map[string]any {
	object := map[string]any{}
	for name, value := range map[string]string{
		"tag": m.Tag, "key": m.Key, "order_key": m.OrderKey, "unique_key": m.UniqueKey, "body": string(m.Body),
	} {
		if len(value) > maxTextBytes || !utf8.ValidString(value) {
			object[name+"_base64"] = []byte(value)
		} else if value != "" {
			object[name] = value
		}
	}
	texts, binaries, seen := map[string]string{}, map[string][]byte{}, map[string]bool{}
	for _, p := range m.Properties {
		switch {
		case seen[p.Name]:
		case utf8.ValidString(p.Name) && utf8.ValidString(p.Value):
			texts[p.Name], object["properties"] = p.Value, texts
		default:
			binaries[base64.StdEncoding.EncodeToString([]byte(p.Name))] = []byte(p.Value)
			object["properties_base64"] = binaries
		}
		seen[p.Name] = true
	}
	for name, d := range map[string]time.Duration{"delay": m.Delay, "start_within": m.StartWithin, "invisible": m.Invisible} {
		if d > 0 {
			object[name] = d.String()
		}
	}
	if !m.DeliverAt.IsZero() {
		object["deliver_at"] = m.DeliverAt.UTC().Format(time.RFC3339Nano)
	}
	if m.DelayLevel != 0 {
		object["delay_level"] = m.DelayLevel
	}
	if m.Priority != client.PriorityNormal {
		object["priority"] = m.Priority.String()
	}
	return object
}

// newToken returns a UUID of version 4.
func newToken() string {
	var b [16]byte
	rand.Read(b[:])
	b[6], b[8] = b[6]&0x0f|0x40, b[8]&0x3f|0x80
	return fmt.Sprintf("%x-%x-%x-%x-%x", b[:4], b[4:6], b[6:8], b[8:10], b[10:])
}
