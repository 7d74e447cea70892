// Package step lets a job resume where it stopped, sleep for weeks, and wait for other jobs and for people:
//
//	var Checkout = task.NewWithResult[Order, Receipt]("shop.checkout", task.WithSteps())
//
//	func checkout(ctx context.Context, o Order) (Receipt, error) {
//		hold, err := step.Run(ctx, "reserve", func(ctx context.Context) (Hold, error) { return reserve(ctx, o) })
//		if err != nil {
//			return Receipt{}, err
//		}
//		if _, err := step.Wait[Approval](ctx, "approved", 72*time.Hour); err != nil {
//			return Receipt{}, err
//		}
//		return step.Call(ctx, "charge", Charge, ChargeArgs{Hold: hold.ID})
//	}
//
// A task needs the option task.WithSteps, and a plain handler needs [Handler]. Outside a job, [Run], [Do], [Try] and [Parallel]
// call their functions once, and the other steps return an error.
// The package tasktest runs steps without a broker.
//
// # Suspension
//
// [Sleep], [Wait], [Receive], [Call], [Gather] and [All] suspend the job by returning [ErrSuspended], which frees its worker.
// The function later starts again from its first line, and each step that is saved under its name returns its value at once.
//
//   - Return the errors of steps that you do not expect. Compensate only after a [*FailedError], never after any error.
//   - Code outside steps runs again at every resumption and retry, including deferred calls. Put effects, clocks, random
//     numbers and reads of changing data into steps.
//   - The function of a step can run twice, because a worker can die before the save. Give providers [Key].
//   - Put a database transaction inside a step, never around one. A rollback does not undo the save.
//   - Names identify steps, so number them in a loop. Steps can be added, removed or reordered. A renamed step runs again,
//     and changed arguments are ignored.
//   - Every resumption reads all saved values, so save references to large ones.
//
// # Failures
//
// Every step has its own tries. While some are left, the error of its function ends the attempt, and the job's code cannot
// react to it. The last failure, or a client.ErrReject, becomes a [*FailedError], which is the same in every replay.
//
// # Branches
//
// [Parallel] runs branches at the same time, and lets all of them end before the job compensates.
//
// The job's own goroutines may call steps too. When one suspends the job or retries a step, all pause at their next step, so
// they must not depend on each other. A pause and a FailedError wait for the running functions. Wait for all goroutines
// before you compensate, and do not cancel them, as errgroup.WithContext does. docs/reference/step-branches.md has the rules.
//
// # Mistakes
//
// These mistakes reject the job, because a retry would repeat them: a name that is used twice, a step within the function
// of another, a sleep or a wait for a signal while another of the job's own goroutines is in a step that waits, a new
// step after the job's code has cancelled a running one, and a value that exceeds 256 KiB or does not survive its
// encoding. So does exceeding 10,000 steps, 10,000 awaited children or 64 MiB of values. The branches of [Parallel] may
// wait at the same time.
//
// A suspension or a mistake decides the outcome of the attempt even if the function or middleware drops the error, and all
// later steps return it without running. If a saved value no longer fits its type, the job is postponed for another
// version of the worker. It still fits if fields were only added, or only removed.
//
// Values are converted to JSON as in package task, so unexported fields are not saved. A type that JSON cannot hold,
// such as an iter.Seq, a channel or an io.Reader, rejects the job before the function runs. Read a stream inside the
// function, and return a slice.
package step
