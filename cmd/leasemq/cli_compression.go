package main

import (
	"slices"
	"strings"

	"github.com/leasemq/leasemq/client"
)

// compressionNames has the value of --compress for each client.Compression.
var compressionNames = []string{
	client.CompressDefault: "auto", client.CompressZstd: "zstd", client.CompressS2: "s2", client.CompressNone: "none",
}

// compressionUsage explains the values of a compressionFlag.
const compressionUsage = "auto is Snappy for batches and above 512 bytes, and zstd above 4 KiB; zstd and s2 apply above 4 KiB; " +
	"choose none if your consumers cannot decompress"

// compressionFlag is the value of a flag that selects the compression of the messages that a command sends.
type compressionFlag client.Compression

func (f *compressionFlag) String() string  { return compressionNames[*f] }
func (f *compressionFlag) Type() string    { return strings.Join(compressionNames, "|") }
func (f *compressionFlag) words() []string { return compressionNames }

func (f *compressionFlag) Set(s string) error {
	name := oneOf(compressionNames...)
	if err := name.Set(s); err != nil {
		return err
	}
	*f = compressionFlag(slices.Index(compressionNames, name.value))
	return nil
}
