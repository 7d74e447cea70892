// Package wire holds the messages of the RocketMQ 5 client protocol, generated from wire.proto. Generating them needs
// protoc, and protoc-gen-go in the version of google.golang.org/protobuf that go.mod names.
package wire

//go:generate protoc --go_out=. --go_opt=paths=source_relative wire.proto
