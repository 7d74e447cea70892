package main

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/leasemq/leasemq/client"
)

// A batch is a set of child jobs, and a final job that runs when all of them are done. Each child marks its own row,
// because a counter would count a redelivered child twice. The transaction that marks the last row also writes the final
// job to the outbox, so a crash can neither lose nor repeat it. A dead child stops its batch until it is retried.

const schema = `
CREATE TABLE IF NOT EXISTS batches (
	id          TEXT PRIMARY KEY,
	final_topic TEXT NOT NULL,
	final_body  BLOB,
	finished    INTEGER NOT NULL DEFAULT 0
) STRICT;
CREATE TABLE IF NOT EXISTS children (
	batch  TEXT NOT NULL REFERENCES batches (id),
	number INTEGER NOT NULL,
	done   INTEGER NOT NULL DEFAULT 0,
	PRIMARY KEY (batch, number)
) STRICT;
CREATE INDEX IF NOT EXISTS open_children ON children (batch) WHERE NOT done;
CREATE TABLE IF NOT EXISTS outbox (
	unique_key TEXT PRIMARY KEY,
	topic      TEXT NOT NULL,
	body       BLOB
) STRICT`

// batch describes the jobs of a batch.
type batch struct {
	id         string // the same in every attempt, for example the id of the job that starts the batch
	childTopic string
	inputs     []string // one for each child
	finalTopic string
	finalBody  []byte
}

// child is the body of a child job.
type child struct {
	Batch  string `json:"batch"`
	Number int    `json:"number"`
	Input  string `json:"input"`
}

// startBatch records a batch and writes its children to the outbox. It does nothing if the batch exists.
func startBatch(ctx context.Context, db *sql.DB, b batch) error {
	return inTransaction(ctx, db, func(tx *sql.Tx) error {
		err := tx.QueryRowContext(ctx,
			`INSERT INTO batches (id, final_topic, final_body) VALUES (?, ?, ?) ON CONFLICT DO NOTHING RETURNING id`,
			b.id, b.finalTopic, b.finalBody).Scan(new(string))
		if errors.Is(err, sql.ErrNoRows) {
			return nil
		}
		if err != nil {
			return err
		}
		for i, input := range b.inputs {
			body, err := json.Marshal(child{Batch: b.id, Number: i, Input: input})
			if err != nil {
				return err
			}
			if _, err := tx.ExecContext(ctx, `INSERT INTO children (batch, number) VALUES (?, ?)`, b.id, i); err != nil {
				return err
			}
			if err := addJob(ctx, tx, fmt.Sprint(b.id, "/", i), b.childTopic, body); err != nil {
				return err
			}
		}
		return finishIfDone(ctx, tx, b.id) // the batch may have no children
	})
}

// finishChild marks a child as done. Call it at the end of the child's handler, and return its error.
func finishChild(ctx context.Context, db *sql.DB, c child) error {
	return inTransaction(ctx, db, func(tx *sql.Tx) error {
		// This statement locks the batch. Without the lock, the last two children could each see the other as open. In
		// PostgreSQL, use SELECT id FROM batches WHERE id = $1 FOR UPDATE.
		err := tx.QueryRowContext(ctx, `UPDATE batches SET finished = finished WHERE id = ? RETURNING id`, c.Batch).
			Scan(new(string))
		if err != nil {
			return fmt.Errorf("locking batch %q: %w", c.Batch, err)
		}
		_, err = tx.ExecContext(ctx, `UPDATE children SET done = 1 WHERE batch = ? AND number = ?`, c.Batch, c.Number)
		if err != nil {
			return err
		}
		return finishIfDone(ctx, tx, c.Batch)
	})
}

// finishIfDone writes the final job to the outbox if no child is open, unless it has done so before.
func finishIfDone(ctx context.Context, tx *sql.Tx, id string) error {
	var topic string
	var body []byte
	err := tx.QueryRowContext(ctx, `
		UPDATE batches SET finished = 1
		WHERE id = ? AND NOT finished AND NOT EXISTS (SELECT 1 FROM children WHERE batch = batches.id AND NOT done)
		RETURNING final_topic, final_body`, id).Scan(&topic, &body)
	if errors.Is(err, sql.ErrNoRows) {
		return nil
	}
	if err != nil {
		return err
	}
	return addJob(ctx, tx, id+"/final", topic, body)
}

func addJob(ctx context.Context, tx *sql.Tx, uniqueKey, topic string, body []byte) error {
	_, err := tx.ExecContext(ctx, `INSERT INTO outbox (unique_key, topic, body) VALUES (?, ?, ?)`, uniqueKey, topic, body)
	return err
}

// relayOne sends the oldest job of the outbox and deletes it. It returns false if the outbox is empty. With PostgreSQL
// or MySQL, use "leasemq outbox relay" instead.
func relayOne(ctx context.Context, db *sql.DB, p *client.Producer) (bool, error) {
	var m client.Message
	err := db.QueryRowContext(ctx, `SELECT unique_key, topic, body FROM outbox ORDER BY rowid LIMIT 1`).
		Scan(&m.UniqueKey, &m.Topic, &m.Body)
	if errors.Is(err, sql.ErrNoRows) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	if _, err := p.Send(ctx, &m); err != nil {
		return false, err
	}
	_, err = db.ExecContext(ctx, `DELETE FROM outbox WHERE unique_key = ?`, m.UniqueKey)
	return err == nil, err
}

func inTransaction(ctx context.Context, db *sql.DB, do func(*sql.Tx) error) error {
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback() // has no effect after the commit
	if err := do(tx); err != nil {
		return err
	}
	return tx.Commit()
}
