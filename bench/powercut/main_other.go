//go:build !linux

package main

import "fmt"

func main() { fmt.Println("SKIPPED: real power cuts need Linux") }
