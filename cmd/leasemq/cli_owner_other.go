//go:build !unix

package main

func hiddenFrom(string, string) (owner, group string, hidden bool) { return "", "", false }

func shareWithGroup(string, string) error { return nil }

func isForeignVolume(string) bool { return false }

func refuseRootIn(string) error { return nil }
