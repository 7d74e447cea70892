//go:build !linux

package directio

const direct = 0
