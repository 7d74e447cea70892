package manual

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/clienttest"
	"github.com/leasemq/leasemq/internal/testing/testdb"
)

func recordJob(ctx context.Context, tx *sql.Tx, d *client.Delivery, businessKey string) error {
	result, err := tx.ExecContext(ctx, `INSERT INTO done VALUES ($1, $2) ON CONFLICT DO NOTHING`, d.ID.String(), businessKey)
	if err != nil {
		return err
	}
	if inserted, err := result.RowsAffected(); inserted == 0 {
		return cmp.Or(err, client.ErrDuplicate)
	}
	return nil
}

func TestMessageIDIsRecordedOnce(t *testing.T) {
	ctx := t.Context()
	db, url := testdb.Start(t, testdb.Postgres).NewDatabase(t,
		`CREATE TABLE done (message_id TEXT PRIMARY KEY, business_key TEXT UNIQUE)`)
	d := clienttest.NewDelivery(t, &client.Message{Topic: "orders"})
	for _, want := range []error{nil, client.ErrDuplicate} {
		tx, err := db.Begin()
		must(t, err)
		if err := recordJob(ctx, tx, d, "order-7"); !errors.Is(err, want) {
			t.Errorf("got %v, want %v", err, want)
		}
		must(t, tx.Commit())
	}

	// Programs pass the id itself to pgx, which stores it in the form of the column. A method Value would end that.
	conn, err := pgx.Connect(ctx, url)
	must(t, err)
	defer conn.Close(ctx)
	var asUUID [16]byte
	must(t, conn.QueryRow(ctx, `SELECT $1::uuid FROM done WHERE message_id = $2`, d.ID, d.ID).Scan(&asUUID))
	if asUUID != d.ID {
		t.Errorf("pgx stores %v as the UUID %x", d.ID, asUUID)
	}
}
