// Package drill checks that a broker keeps its guarantees through crashes. Crash, Rounds, DelayCrash, Long and
// FailOver kill brokers under load, and report lost or repeated messages. RunFaultLoad runs the same load while its
// caller causes the faults. Restart measures the start after a kill, and Handover the recovery from lost workers.
//
// Brokers and workers are real processes: a bench.Child or a bench.WorkerChild. The clients record what the broker has
// confirmed in a Ledger, in Endings and in Regrants, each of which gives a verdict at the end.
//
// The commands "leasemq demo" and bench/crash run the drills.
package drill
