//go:build !linux

package slowread

const direct = 0
