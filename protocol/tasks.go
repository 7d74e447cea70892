package protocol

// Limits of DECLARE_TASKS and LIST_TASKS.
const (
	MaxDeclaredTasks = 2000 // names in one declaration
	MaxListTasks     = 4000 // rows of one answer
	MaxTaskMinutes   = 60   // minutes of one row
	MaxTaskJobs      = 20   // done jobs of one answer
	MaxTaskWorkers   = 100  // workers of one answer
)

// DeclareTasksRequest names the tasks that a session can run. A task is the tag of its messages. The request replaces
// the session's previous declaration. The answer has no body.
//
//wire:layout "DECLARE_TASKS request" Session Topic:name Partial Tasks:max=MaxDeclaredTasks Program:optional
type DeclareTasksRequest struct {
	Session uint64
	Topic   string
	Partial bool // the session can also run tasks that are not listed
	Tasks   []DeclaredTask
	// Program is sent by workers of version 0.11, and ignored; only with FeaturePrograms.
	Program string
}

// DeclaredTask is a task that a worker can run.
//
//wire:layout Scheduled Tag
type DeclaredTask struct {
	Scheduled bool // the worker's code has a schedule with the task's name
	Tag       string
}

// ListTasksRequest asks for the counts of each task.
//
//wire:layout "LIST_TASKS request" Census Troubled Group:name Topic:name Tag
type ListTasksRequest struct {
	// Census also counts the unfinished and dead jobs of each task. It needs a Group.
	Census bool
	// Troubled selects the tasks that are failing, or whose jobs no worker can run.
	Troubled bool
	Group    string // empty for all groups that the user may look at
	Topic    string // empty for all topics that the user may look at
	Tag      string // selects one task, and asks for its newest done jobs and its workers
}

// TaskFlags describe a row of LIST_TASKS.
type TaskFlags uint8

// The flags of a row.
const (
	TaskDeclared TaskFlags = 1 << 0 // a worker has declared the task
	TaskUnknown  TaskFlags = 1 << 1 // the group has workers, and none of them can run the task
	TaskOther    TaskFlags = 1 << 2 // the row sums the tasks that have no row of their own
)

// CensusParts is a set of the counts of a census.
type CensusParts uint8

// The parts of a census.
const (
	CensusLeased   CensusParts = 1 << 0
	CensusRetrying CensusParts = 1 << 1 // retrying, blocked and suspended jobs
	CensusDead     CensusParts = 1 << 2
	CensusReady    CensusParts = 1 << 3
)

// TaskRow describes one task of a group and a topic. Its times are in ms since 1970, and 0 if there is none.
//
//wire:layout Flags Workers Ready Blocked Leased Retrying Suspended Dead Done Failed Expired Lost Postponed Died Runs
//wire:layout RunP50Ms RunP99Ms Waits WaitP50Ms WaitP99Ms FailingMs FailedMs PostponedMs DoneMs End Group:name
//wire:layout Topic:name Tag Error:text Reason:text
type TaskRow struct {
	Flags   TaskFlags
	Workers uint32 // live sessions that have declared the task

	// The census counts these jobs.
	Ready, Blocked, Leased, Retrying, Suspended, Dead uint32

	// These count the attempts of the last hour by how they ended. Died counts new dead letters.
	Done, Failed, Expired, Lost, Postponed, Died uint64

	// These describe the last 30 to 60 minutes: the time from the delivery to the ack, and the time from being ready to
	// the first delivery. Runs and Waits are the numbers of measurements.
	Runs, RunP50Ms, RunP99Ms    uint64
	Waits, WaitP50Ms, WaitP99Ms uint64

	FailingMs   uint64     // the first failure of the current series of failures
	FailedMs    uint64     // the newest failure
	PostponedMs uint64     // the newest postponement with a reason
	DoneMs      uint64     // the newest ack
	End         AttemptEnd // of the newest failure

	Group, Topic string
	Tag          string // empty for the messages without a tag, and with TaskOther
	Error        string // of the newest failure
	Reason       string // of the postponement at PostponedMs
}

// TaskMinute counts the attempts of a row that ended in one minute.
//
//wire:layout Row Age Done Failed
type TaskMinute struct {
	Row    uint16 // index in ListTasksAnswer.Rows
	Age    uint8  // 0 for the current minute; below MaxTaskMinutes
	Done   uint32
	Failed uint32 // failed, expired and lost attempts
}

// AttemptTimes describes how long the attempts of a row took in the last 30 to 60 minutes, except postponed ones.
//
//wire:layout Runs P50Ms P99Ms
type AttemptTimes struct{ Runs, P50Ms, P99Ms uint64 }

// TaskJob is a job that is done.
//
//wire:layout MessageID DoneMs RanMs
type TaskJob struct {
	MessageID [16]byte
	DoneMs    uint64 // in ms since 1970
	RanMs     uint64
}

// ListTasksAnswer has the tasks, sorted by group, topic and tag.
//
//wire:layout "LIST_TASKS answer" NowMs BeganMs AtLeast Omitted Rows:max=MaxListTasks
//wire:layout Minutes:max=MaxListTasks*MaxTaskMinutes Jobs:max=MaxTaskJobs Workers:text,max=MaxTaskWorkers,as=ConsumerID
//wire:layout Attempts:optional,max=MaxListTasks
type ListTasksAnswer struct {
	NowMs   uint64      // the broker's time, in ms since 1970
	BeganMs uint64      // when the broker began to count, which is when it began to lead
	AtLeast CensusParts // the parts at whose limit the census has stopped
	Omitted uint32      // rows beyond MaxListTasks
	Rows    []TaskRow
	Minutes []TaskMinute // omits the minutes without attempts

	// These lists are empty unless the request has a Tag.
	Jobs    []TaskJob // newest first
	Workers []string  // consumer ids

	Attempts []AttemptTimes // one for each row; only with FeatureAttemptTimes
}

// Validate checks the names and their number. The error is a *RequestError.
func (m *DeclareTasksRequest) Validate() error {
	if len(m.Tasks) > MaxDeclaredTasks {
		return invalid(MaxDeclaredTasks, "%d tasks are declared, but the limit is %d", len(m.Tasks), MaxDeclaredTasks)
	}
	if len(m.Program) > MaxFieldBytes {
		return invalid(MaxFieldBytes, "the program has %d bytes, but the limit is %d", len(m.Program), MaxFieldBytes)
	}
	for _, x := range m.Tasks {
		if x.Tag == "" || len(x.Tag) > MaxFieldBytes {
			return invalid(MaxFieldBytes, "the name of a task has %d bytes, but must have 1 to %d", len(x.Tag), MaxFieldBytes)
		}
	}
	return CheckExistingName("topic", m.Topic)
}

// Validate checks the names. The error is a *RequestError.
func (m *ListTasksRequest) Validate() error {
	if len(m.Tag) > MaxFieldBytes {
		return invalid(MaxFieldBytes, "the name of the task has %d bytes, but the limit is %d", len(m.Tag), MaxFieldBytes)
	}
	if err := checkOptionalName("topic", m.Topic); err != nil {
		return err
	}
	switch {
	case m.Group != "":
		return CheckExistingName("group", m.Group)
	case m.Census:
		return invalid(0, "a census of jobs needs a group")
	}
	return nil
}
