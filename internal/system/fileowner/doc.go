// Package fileowner gives the files that root creates in a data directory to the directory's owner, so that the broker
// can open them after a command has run under sudo. It also finds files and directories whose owners would stop a broker.
package fileowner
