// Package passwordcost says how much work it takes to hash a password.
package passwordcost

// Iterations is the PBKDF2 iteration count of a new password. The broker reports the same count for an unknown user
// name, so that a login does not reveal which names exist. Only internal/testing/fastlogin changes it.
var Iterations = 100_000
