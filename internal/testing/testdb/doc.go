// Package testdb starts database servers for tests on Linux. They listen on the loopback interface, and flush as they do
// by default. A test whose server is not installed is skipped; .ci/databases installs all of them.
package testdb
