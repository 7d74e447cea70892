package main

import (
	"errors"
	"math"
	"math/big"
	"strconv"
	"strings"
)

// byteSize is a flag that takes a size in any form that parseSize accepts.
type byteSize int64

func (b *byteSize) Type() string { return "SIZE" }

func (b *byteSize) String() string {
	for i := len(sizeUnits) - 1; i > 0; i-- {
		if unit := int64(1) << (10 * i); *b != 0 && int64(*b)%unit == 0 {
			return strconv.FormatInt(int64(*b)/unit, 10) + strings.ToUpper(sizeUnits[i:i+1]) + "iB"
		}
	}
	return strconv.FormatInt(int64(*b), 10)
}

func (b *byteSize) Set(s string) error {
	n, err := parseSize(s)
	if err != nil {
		return err
	}
	*b = byteSize(n)
	return nil
}

// bodySize is like byteSize, but for message bodies. It prints as a plain number in reports.
type bodySize int

func (b *bodySize) Type() string   { return "SIZE" }
func (b *bodySize) String() string { return strconv.Itoa(int(*b)) }

func (b *bodySize) Set(s string) error {
	n, err := parseSize(s)
	if err == nil && n > math.MaxInt32 {
		err = errSize
	}
	if err == nil {
		*b = bodySize(n)
	}
	return err
}

// sizeUnits has the letter for 1024^i at index i.
const sizeUnits = "bkmgt"

var errSize = errors.New("a size like 1048576, 64KB, 256MiB or 1.5G is needed (1 KB is 1,024 bytes)")

// parseSize reads a number of bytes: 67108864, 64M, 64MB, 64Mi, 64MiB, "64 mb". All units are powers of 1,024.
func parseSize(s string) (int64, error) {
	s = strings.ToLower(strings.TrimSpace(s))
	end := strings.LastIndexAny(s, "0123456789.") + 1
	number, unit := s[:end], strings.TrimSpace(s[end:])
	power := 0
	if unit != "" {
		power = strings.IndexByte(sizeUnits, unit[0])
		if rest := unit[1:]; power < 0 || rest != "" && (power == 0 || rest != "b" && rest != "i" && rest != "ib") {
			return 0, errSize
		}
	}
	if strings.Trim(number, "0123456789.") != "" || len(number) > 30 {
		return 0, errSize
	}
	bytes, ok := new(big.Rat).SetString(number)
	if !ok {
		return 0, errSize
	}
	if bytes.Mul(bytes, new(big.Rat).SetInt64(1<<(10*power))); power == 0 && !bytes.IsInt() {
		return 0, errSize
	}
	whole := new(big.Int).Quo(bytes.Num(), bytes.Denom())
	if !whole.IsInt64() {
		return 0, errSize
	}
	return whole.Int64(), nil
}
