//go:build linux

package main

import (
	"context"
	"reflect"

	"github.com/leasemq/leasemq/client"
)

// unreachedBudget is a budget that the jobs of no row use up.
const unreachedBudget = "4000000000/m"

// Each job books estimatedUnits, and corrects them to usedUnits. worker.py has the same numbers.
const estimatedUnits, usedUnits = 100, 60

// bookMethod is Delivery.Book. This program must also compile with the client of 0.12, which lacks it.
var bookMethod, _ = reflect.TypeFor[*client.Delivery]().MethodByName("Book")

func bookAndCorrect(ctx context.Context, d *client.Delivery) {
	results := bookMethod.Func.Call([]reflect.Value{
		reflect.ValueOf(d), reflect.ValueOf(ctx), reflect.ValueOf(estimatedUnits),
	})
	err, _ := results[1].Interface().(error)
	must(err)
	booking := results[0].Interface().(interface {
		Correct(ctx context.Context, used int) error
	})
	must(booking.Correct(ctx, usedUnits))
}
