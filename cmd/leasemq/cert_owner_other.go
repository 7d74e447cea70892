//go:build !unix

package main

func shareWithGroup(string, string) error { return nil }
