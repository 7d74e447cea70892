//go:build !linux

package main

import "fmt"

func main() { fmt.Println("SKIPPED: the table of hand-overs needs Linux") }
