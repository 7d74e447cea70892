package main

import "fmt"

type integer interface {
	~int | ~int64 | ~uint16 | ~uint32 | ~uint64
}

// counted formats a number with a noun whose plural ends in s: "1 message", "2 messages".
func counted[N integer](n N, noun string) string { return countedAs(n, noun, noun+"s") }

// countedAs formats n followed by one if n is 1, and otherwise by several.
func countedAs[N integer](n N, one, several string) string {
	if n == 1 {
		return "1 " + one
	}
	return fmt.Sprintf("%d %s", n, several)
}
