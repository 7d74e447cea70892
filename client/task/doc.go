// Package task runs typed functions as jobs. A task is declared once, in a package that senders and workers share:
//
//	type DeliverArgs struct {
//		Hook int `json:"hook"`
//	}
//
//	var Deliver = task.NewWithResult[DeliverArgs, Receipt]("hooks.deliver", task.Retries(5))
//
// A sender calls it through a producer, and may wait for its result:
//
//	producer := c.Producer(client.ProducerOptions{Create: true})
//	job, err := Deliver.Send(ctx, producer, DeliverArgs{Hook: 7}, task.Delay(time.Minute))
//	...
//	receipt, err := job.Wait(ctx)
//
// A worker adds a function for each task to a [Mux], and runs them in one pool:
//
//	var mux task.Mux
//	task.HandleWithResult(&mux, Deliver, func(ctx context.Context, a DeliverArgs) (Receipt, error) { ... })
//	err := mux.Work(ctx, c, client.Handlers(8))
//
// [New] and [Handle] do the same for a task without a result. The package tasktest runs tasks without a broker. A task
// that is declared [WithSteps] can use the package step to resume where it stopped, to sleep, and to wait for other jobs.
//
// # Errors and retries
//
// The function's error decides the outcome, as that of a [client.Handler] does. An ordinary error or a panic is retried
// after the group's back-off, within [Retries]. [client.RetryAfter] chooses the delay, [client.ErrReject] gives up at
// once, and [client.ErrPostpone] runs the job later without counting a failure. A job can run twice, so the function must
// be idempotent. [Delivery] gives it the job's id, fencing token, checkpoint and output.
//
// # Messages
//
// The tag of a task's message is its name, and the body is its arguments as a JSON object. The result is stored as JSON.
// Programs in other languages can therefore send and run the same tasks. Values are converted by encoding/json, except that
// nil slices and maps are sent as empty ones, and that a number in an interface value arrives as a json.Number, with all
// its digits. In a string, each byte that is not UTF-8 arrives as U+FFFD, so use []byte for binary data. It is an error if
// that makes two keys of a map equal. Python refuses the number of a time.Duration, so use [Duration] in a task
// that crosses languages. A result whose type has a method to encode it, such as MarshalJSON or MarshalJSONTo, but none
// to decode it, is stored for other programs, and [Job.Wait] fails if it would misread that result.
//
// # Deployments
//
// Every worker of a topic should know all of its tasks, so give two programs that run different tasks different topics; see
// [Topic]. A job whose task a worker does not know waits for another worker, however long that takes, and counts no attempt.
// If a worker does not know one of a job's arguments, it postpones the job for a newer worker. After
// about an hour of that, each further attempt fails, and the group's limit on failures ends the job. The hour is counted
// as 135 deliveries, so a job that has postponed itself that often fails at once, and has one retry less. A missing
// argument has its zero value. A job whose body is neither empty nor a JSON object is rejected at once.
package task
