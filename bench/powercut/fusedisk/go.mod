module github.com/leasemq/leasemq/bench/powercut/fusedisk

go 1.27.0

require (
	github.com/hanwen/go-fuse/v2 v2.12.1
	github.com/leasemq/leasemq v0.0.0
)

require golang.org/x/sys v0.51.0 // indirect

replace github.com/leasemq/leasemq => ../../..
