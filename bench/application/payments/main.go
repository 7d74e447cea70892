// Command payments is the Go worker of bench/application. It runs the children of a checkout, and records each attempt in
// the shop's database, which the variables PGHOST, PGUSER and PGDATABASE name.
package main

import (
	"context"
	"log"
	"math/rand/v2"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/task"
)

type amount struct {
	Order int `json:"order"`
	Cents int `json:"cents"`
}

var (
	addTax = task.NewWithResult[amount, int]("payments.add_tax", task.Topic("payments"))
	charge = task.NewWithResult[amount, string]("payments.charge", task.Topic("payments"))
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	db, err := pgxpool.New(ctx, "")
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()
	c, err := client.Dial(ctx, os.Getenv("LEASEMQ_ADDR"), client.Options{DialFor: -1})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	var mux task.Mux
	task.HandleWithResult(&mux, addTax, func(_ context.Context, a amount) (int, error) {
		return a.Cents + a.Cents/5, nil
	})
	task.HandleWithResult(&mux, charge, func(ctx context.Context, a amount) (string, error) {
		d := task.Delivery(ctx)
		_, err := db.Exec(ctx, `INSERT INTO shop_effect ("order", action, job, attempt, worker) VALUES ($1, 'charge', $2, $3, $4)`,
			a.Order, d.ID.String(), d.Attempt, os.Getenv("WORKER"))
		time.Sleep(rand.N(time.Second)) // lets a kill fall between the effect and the ack
		return d.ID.String(), err
	})
	if err := mux.Work(ctx, c, client.Handlers(16), func(o *client.ConsumerOptions) { o.CloseGrace = 4 * time.Second }); err != nil {
		log.Fatal(err)
	}
}
