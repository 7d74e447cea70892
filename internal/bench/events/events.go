// Package events generates message bodies that resemble the JSON events of a shop. Field names and common values recur,
// while ids, times, amounts and lengths vary, so the bodies compress about as well as real events do.
package events

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"time"
)

const (
	// Prefix begins every event. The event's number follows it, with NumberDigits digits.
	Prefix       = `{"seq":"`
	NumberDigits = 8

	// poolBytes exceeds every broker's batch and every quick codec's window, so that no codec sees an event twice.
	poolBytes = 4 << 20
	minEvents = 64
)

// Pool returns distinct events of half to one and a half times meanBytes, for a benchmark to send in turn. The result
// is the same in every call. Its length is a power of two, and at least 64.
func Pool(meanBytes int) [][]byte {
	count := minEvents
	for count*meanBytes < poolBytes {
		count *= 2
	}
	g := generator{Rand: rand.New(rand.NewPCG(1, 1)), now: time.Date(2026, time.March, 2, 9, 0, 0, 0, time.UTC)}
	pool := make([][]byte, count)
	for i := range pool {
		pool[i] = g.event(i, meanBytes/2+g.IntN(meanBytes+1))
	}
	return pool
}

// Renumber returns a copy of an event with another number.
func Renumber(event []byte, number int) []byte {
	head := fmt.Appendf(make([]byte, 0, len(event)), "%s%0*d", Prefix, NumberDigits, number)
	return append(head, event[len(Prefix)+NumberDigits:]...)
}

var (
	types      = strings.Fields("order.created order.paid order.updated order.shipped order.delivered order.refunded")
	currencies = strings.Fields("USD USD EUR EUR GBP JPY")
	methods    = strings.Fields("card card card wallet bank_transfer invoice")
	firstNames = strings.Fields("Ada Amir Ben Carla Chen Dara Elena Femi Hugo Ines Jun Kofi Lena Mateo Noor Olga Sam")
	lastNames  = strings.Fields("Adams Berg Costa Diaz Evans Fischer Garcia Haddad Ito Jones Kim Larsen Meyer Novak Okafor")
	cities     = strings.Fields("Austin Berlin Denver Dublin Leeds Lisbon Lyon Madrid Milan Osaka Oslo Porto Seattle")
	streets    = strings.Fields("Station Church Market Mill Park Harbour Orchard Bridge Castle Garden Lake Forest")
	colours    = strings.Fields("black white grey navy olive red sand teal")
	materials  = strings.Fields("Cotton Steel Oak Wool Glass Leather Bamboo Ceramic Linen Copper")
	products   = strings.Fields("shirt kettle shelf blanket bottle wallet lamp mug jacket pan chair backpack towel clock")
	categories = strings.Fields("clothing kitchen furniture outdoor accessories lighting bathroom")
)

type generator struct {
	*rand.Rand
	now time.Time
}

// event adds fields, and then the items of an order, for as long as they bring its length closer to size.
func (g *generator) event(number, size int) []byte {
	event := fmt.Appendf(nil, "%s%0*d\"", Prefix, NumberDigits, number)
	fits := func(part string) bool { return len(event)+len(part)/2 < size }
	for _, field := range g.fields() {
		if !fits(field) {
			return append(event, '}')
		}
		event = append(append(event, ','), field...)
	}
	event = append(event, `,"items":[`...)
	for item := g.item(); fits(item); item = "," + g.item() {
		event = append(event, item...)
	}
	return append(event, "]}"...)
}

func (g *generator) fields() []string {
	g.now = g.now.Add(time.Duration(g.ExpFloat64() * float64(20*time.Millisecond)))
	first, last := g.oneOf(firstNames), g.oneOf(lastNames)
	email := strings.ToLower(fmt.Sprintf("%s.%s%d@example.com", first, last, g.IntN(100)))
	return []string{
		fmt.Sprintf(`"type":%q`, g.oneOf(types)),
		fmt.Sprintf(`"id":"%08x-%04x-4%03x-a%03x-%012x"`,
			g.Uint32(), g.IntN(1<<16), g.IntN(1<<12), g.IntN(1<<12), g.Int64N(1<<48)),
		fmt.Sprintf(`"time":%q`, g.now.Format("2006-01-02T15:04:05.000Z")),
		fmt.Sprintf(`"order_id":%d`, 40_000_000+g.IntN(1_000_000)),
		fmt.Sprintf(`"total_cents":%d,"currency":%q`, 500+g.IntN(60_000), g.oneOf(currencies)),
		fmt.Sprintf(`"trace_id":"%016x%016x"`, g.Uint64(), g.Uint64()),
		fmt.Sprintf(`"customer":{"id":%d,"name":"%s %s","email":%q}`, g.IntN(5_000_000), first, last, email),
		fmt.Sprintf(`"payment":{"method":%q,"reference":"pay_%012x"}`, g.oneOf(methods), g.Int64N(1<<48)),
		fmt.Sprintf(`"address":{"street":"%d %s Road","city":%q,"postal_code":"%05d"}`,
			1+g.IntN(300), g.oneOf(streets), g.oneOf(cities), g.IntN(100_000)),
	}
}

func (g *generator) item() string {
	return fmt.Sprintf(`{"sku":"SKU-%06d","name":"%s %s","colour":%q,"category":%q,"quantity":%d,"price_cents":%d}`,
		g.IntN(200_000), g.oneOf(materials), g.oneOf(products), g.oneOf(colours), g.oneOf(categories),
		1+g.IntN(3), 99+100*g.IntN(150))
}

func (g *generator) oneOf(words []string) string { return words[g.IntN(len(words))] }
