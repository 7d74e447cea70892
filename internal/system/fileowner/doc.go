// Package fileowner gives the files that root creates in a data directory to the directory's owner, so that the broker
// can open them after a command has run under sudo.
package fileowner
