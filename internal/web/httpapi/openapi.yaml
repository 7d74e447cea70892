openapi: 3.0.3
info:
  title: leasemq HTTP API
  version: "1"
  description: |
    Send jobs to a leasemq broker, read their state, output and results, and cancel them. Start the broker with
    `--api HOST:PORT`. Every node of a cluster serves all routes. HTTP does not consume jobs.

    **Logins.** Use HTTP Basic authentication with a user of the broker. The user's rights and limits apply. A broker
    without users serves only its own machine, and needs no login. Requests from web pages of another origin are refused.

    **Input.** An unknown or repeated query parameter is an error. A duration looks like `500ms`, `90s`, `5m`, `2h30m`
    or `7d`. Chunked bodies are accepted, but `Content-Encoding` is not.

    Every `GET` route also answers `HEAD`. A client that closes its sending side still gets the response, but a `wait`
    ends at once with 202.

    **Limits.**

    - The request line and the header may have 32 KiB, and must arrive within 10 s. The body must arrive within 60 s.
    - A client that accepts no data for 30 s is disconnected. An idle connection is closed after 2 minutes.
    - The port serves up to 10,000 connections and 256 different logins at a time. All request bodies together may use
      256 MiB. Beyond these limits, the status is 429.
    - All responses that are being written may use 256 MiB. Beyond that, the slowest readers are disconnected.
    - An address may try two wrong passwords per second for each user, and ten in all, on all ports of the broker together.
      Beyond that, the status is 429 for any password, except on a direct connection that has already logged in. A right
      password counts as well until it has been checked.
    - A request waits up to 10 s for a leader (then 503), or for a rate limit of its user (then 429). Once a node has been
      without a leader for that long, it answers 503 at once.

    Later versions may add fields to responses, and codes to errors.
servers:
  - url: http://127.0.0.1:7653
security:
  - basic: []
  - {}
tags:
  - name: jobs
  - name: health
paths:
  /v1/topics/{topic}/messages:
    post:
      operationId: sendMessage
      tags: [jobs]
      summary: Send one message
      description: |
        Stores the request's body as one message. It needs the right `send` on the topic. Concurrent requests have no
        order, so send the jobs of one order key one after the other, or in one batch.

        With `wait`, the response is that of `getResult`. The rights and the group are then checked before the message
        is stored. If the wait fails after that, the status is 202.

        Every response with a `Location` header means that the message is stored. Every other response has the field
        `stored`. If that is `unknown`, or if there was no response, repeat the request with the same unique key.
      parameters:
        - $ref: "#/components/parameters/Topic"
        - $ref: "#/components/parameters/Traceparent"
        - $ref: "#/components/parameters/Tracestate"
        - name: Idempotency-Key
          in: header
          description: |
            Like `unique_key`, and equal to it if both are given. Double quotes around the key are removed. With `wait`,
            a body or a tag that differs from that of the first message gets 422, even after that message has been deleted.
            So does a request that can be compared neither with that message nor with its result.
            Without `wait`, the status is 200, and the field `differs` names the difference. A topic or task with
            the rule `started` or `ended` compares only the key.

            With `replace`, this header identifies the request instead, and must differ from `unique_key`. For 15 minutes,
            a repetition changes nothing and gets the first request's id. For up to a day after that, it may get 422.
            A request with another `unique_key` or body is not a repetition.
          schema: {type: string, minLength: 1, maxLength: 255}
        - name: unique_key
          in: query
          description: |
            While the topic remembers this key (10 minutes by default), a second message with it is not stored, and the
            response describes the first. A topic or task with the rule `started` or `ended` frees the key when the job
            starts or ends. The tag and each key have at most 255 bytes.
          schema: {type: string, minLength: 1, maxLength: 255}
        - name: replace
          in: query
          description: |
            Stores the message even if its `unique_key` is taken. If that key's job is still delayed, it is cancelled in the
            same atomic step. Without an `Idempotency-Key`, a repeated request replaces the job again.
          schema: {type: boolean}
        - name: tag
          in: query
          description: A label by which groups can filter.
          schema: {type: string, maxLength: 255}
        - name: key
          in: query
          description: Messages with the same key go to the same queue.
          schema: {type: string, maxLength: 255}
        - name: order_key
          in: query
          description: Selects the queue. Groups can order, limit and share out jobs by it.
          schema: {type: string, maxLength: 255}
        - name: priority
          in: query
          description: "`high` and `low` need a topic with priorities. With any value, `create` gives a new topic priorities."
          schema: {type: string, enum: [high, normal, low]}
        - name: delay
          in: query
          description: >-
            The time until the message becomes ready, at most 365 days. A negative delay means now.
            It cannot be combined with `at`.
          schema: {$ref: "#/components/schemas/Duration"}
        - name: at
          in: query
          description: When the message becomes ready, in RFC 3339 or as Unix time. A time without a zone is in UTC.
          schema: {type: string, minLength: 1}
        - name: start_within
          in: query
          description: If the job cannot start within this time, it becomes a dead letter.
          schema: {$ref: "#/components/schemas/Duration"}
        - name: invisible
          in: query
          description: The length of this message's leases, up to each group's maximum.
          schema: {$ref: "#/components/schemas/Duration"}
        - name: property
          in: query
          description: A property, as `NAME=VALUE`. It can be repeated. All properties together have at most 16 KiB.
          schema:
            type: array
            maxItems: 64
            items: {type: string, pattern: "^[^=]+="}
        - $ref: "#/components/parameters/Create"
        - $ref: "#/components/parameters/Wait"
        - $ref: "#/components/parameters/Group"
      requestBody:
        description: At most 16 MiB, and 4 MiB after the broker has compressed it. The content type is ignored.
        content:
          application/octet-stream:
            schema: {type: string, format: binary}
      responses:
        "200":
          description: |
            Without `wait`, the topic already knew the unique key, and the body is JSON. With `wait`, the job is done,
            and the body is its result.
          headers:
            Location: {$ref: "#/components/headers/Location"}
            Leasemq-Duplicate: {$ref: "#/components/headers/Duplicate"}
          content:
            application/octet-stream:
              schema: {type: string, format: binary}
            application/json:
              schema: {$ref: "#/components/schemas/Sent"}
        "201":
          description: The message is stored.
          headers:
            Location: {$ref: "#/components/headers/Location"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/Sent"}
        "202":
          description: With `wait`, the message is stored and the job is still open. Continue with `getResult`.
          headers:
            Location: {$ref: "#/components/headers/Location"}
            Leasemq-Duplicate: {$ref: "#/components/headers/Duplicate"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/OpenJob"}
        "204":
          description: With `wait`, the job is done and has no result.
          headers:
            Location: {$ref: "#/components/headers/Location"}
            Leasemq-Duplicate: {$ref: "#/components/headers/Duplicate"}
        "409":
          description: With `wait`, the message is stored, and the job has ended without a result that could be returned.
          headers:
            Location: {$ref: "#/components/headers/Location"}
            Leasemq-Duplicate: {$ref: "#/components/headers/Duplicate"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/EndedJob"}
        "400": {$ref: "#/components/responses/Invalid"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "404": {$ref: "#/components/responses/NotFound"}
        "408": {$ref: "#/components/responses/RequestTimeout"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "415": {$ref: "#/components/responses/UnsupportedEncoding"}
        "422":
          description: |
            The `Idempotency-Key` belongs to the job `id`, which has another body or tag (`key_reused`), or which can no
            longer be compared with this request (`key_unchecked`). With `replace`, the request was handled earlier, and its
            answer is no longer known.
          headers:
            Leasemq-Duplicate: {$ref: "#/components/headers/Duplicate"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/Error"}
        "429": {$ref: "#/components/responses/TooManyRequests"}
        "503": {$ref: "#/components/responses/Unavailable"}
        "504": {$ref: "#/components/responses/OutcomeUnknown"}

  /v1/topics/{topic}/batches:
    post:
      operationId: sendBatch
      tags: [jobs]
      summary: Send several messages
      description: |
        Stores one message for each JSON line, in order. It needs the right `send` on the topic. If a line is malformed,
        nothing is stored. Otherwise a batch is not atomic, so check `failed`. If all messages fail in the same way,
        that error is the response.
      parameters:
        - $ref: "#/components/parameters/Topic"
        - $ref: "#/components/parameters/Create"
        - $ref: "#/components/parameters/Traceparent"
        - $ref: "#/components/parameters/Tracestate"
        - name: Idempotency-Key
          in: header
          description: |
            Identifies a batch whose lines all have `replace`, as in a single send with `replace`. Any other batch with
            this header is refused; give each line its own `unique_key` instead.
          schema: {type: string, minLength: 1, maxLength: 255}
      requestBody:
        required: true
        description: |
          At most 4,096 messages and 8 MiB, either as one JSON array, or as JSON lines with one `BatchMessage` each. The
          content type is ignored.
        content:
          application/json:
            schema:
              type: array
              minItems: 1
              maxItems: 4096
              items: {$ref: "#/components/schemas/BatchMessage"}
      responses:
        "200":
          description: The result of each message.
          content:
            application/json:
              schema: {$ref: "#/components/schemas/BatchResults"}
        "400": {$ref: "#/components/responses/Invalid"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "404": {$ref: "#/components/responses/NotFound"}
        "408": {$ref: "#/components/responses/RequestTimeout"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "415": {$ref: "#/components/responses/UnsupportedEncoding"}
        "422":
          description: The batch with this `Idempotency-Key` was handled earlier, and its results are no longer known (`key_reused`).
          content:
            application/json:
              schema: {$ref: "#/components/schemas/Error"}
        "429": {$ref: "#/components/responses/TooManyRequests"}
        "503": {$ref: "#/components/responses/Unavailable"}
        "504": {$ref: "#/components/responses/OutcomeUnknown"}

  /v1/topics/{topic}/messages/{id}:
    get:
      operationId: getMessage
      tags: [jobs]
      summary: Read a message and its state in each group
      description: |
        Returns the JSON of `leasemq message show`. It needs the right `look` on the topic. A deleted message gets 404,
        although `getResult` may still have its result.
      parameters:
        - $ref: "#/components/parameters/Topic"
        - $ref: "#/components/parameters/ID"
      responses:
        "200":
          description: The message.
          content:
            application/json:
              schema: {$ref: "#/components/schemas/Message"}
        "400": {$ref: "#/components/responses/Invalid"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "404": {$ref: "#/components/responses/NotFound"}
        "429": {$ref: "#/components/responses/TooManyRequests"}
        "500": {$ref: "#/components/responses/Unreadable"}
        "503": {$ref: "#/components/responses/Unavailable"}

  /v1/topics/{topic}/messages/{id}/result:
    get:
      operationId: getResult
      tags: [jobs]
      summary: Read or wait for the result of a job
      description: |
        It needs the right `look` on the topic and the group. Disconnecting ends the wait, but does not cancel the job.
        A wait continues through a fail-over. If the node shuts down, the status is 202.
      parameters:
        - $ref: "#/components/parameters/Topic"
        - $ref: "#/components/parameters/ID"
        - $ref: "#/components/parameters/Wait"
        - $ref: "#/components/parameters/Group"
      responses:
        "200":
          description: The job is done, and the body is its result.
          content:
            application/octet-stream:
              schema: {type: string, format: binary}
        "202":
          description: The job is still open. Repeat the request.
          content:
            application/json:
              schema: {$ref: "#/components/schemas/OpenJob"}
        "204":
          description: The job is done and has no result, or its result has expired.
        "409":
          description: The job has ended without a result that could be returned.
          content:
            application/json:
              schema: {$ref: "#/components/schemas/EndedJob"}
        "400": {$ref: "#/components/responses/Invalid"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "404": {$ref: "#/components/responses/NotFound"}
        "429": {$ref: "#/components/responses/TooManyRequests"}
        "500": {$ref: "#/components/responses/Unreadable"}
        "503": {$ref: "#/components/responses/Unavailable"}

  /v1/topics/{topic}/messages/{id}/output:
    get:
      operationId: followOutput
      tags: [jobs]
      summary: Follow the output of a job
      description: |
        Streams server-sent events from the beginning of the current attempt. It needs the right `look` on the topic and
        the group. The data of each event is one line of JSON.

        - `output` has the next part of the output (`OutputEvent`). A UTF-8 character is never split.
        - `restart` means that the output starts again, as after a failure, so discard the earlier output. Its data is `{}`.
        - `cut` means that the attempt has produced more than the broker keeps, so its output ends here. Its data is `{}`.
        - `end` says how the job has ended, and has its result (`EndEvent`). A request that resumes after it gets
          204, which stops an `EventSource`.

        A comment is sent every 15 s. Until the first event of a resumed stream, it comes with the `id` of the request's
        `Last-Event-ID`, which keeps the client from forgetting that id.
        If the stream closes without `end`, reconnect to any node with `Last-Event-ID`.
        An `EventSource` gives up at any status but 200. A request with `Accept: text/event-stream` therefore never
        gets 429 or 503, but a stream that has only the error's code as a comment, and the field `retry`.
      parameters:
        - $ref: "#/components/parameters/Topic"
        - $ref: "#/components/parameters/ID"
        - $ref: "#/components/parameters/Group"
        - $ref: "#/components/parameters/LastEventID"
      responses:
        "200":
          description: The stream.
          content:
            text/event-stream:
              schema:
                description: Some tools apply this schema to the whole stream, and others to each event.
                oneOf:
                  - type: string
                  - $ref: "#/components/schemas/Event"
        "204":
          description: The caller already has the event `end`.
        "400": {$ref: "#/components/responses/Invalid"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "404": {$ref: "#/components/responses/NotFound"}
        "429": {$ref: "#/components/responses/TooManyRequests"}
        "500": {$ref: "#/components/responses/Unreadable"}
        "503": {$ref: "#/components/responses/Unavailable"}

  /v1/topics/{topic}/messages/{id}/cancel:
    post:
      operationId: cancelMessage
      tags: [jobs]
      summary: Cancel a job
      description: |
        Cancels the job as `leasemq message cancel` does, and tells a running handler to stop. It needs the right
        `cancel` on the topic. With `group`, it also needs `look` on that group, or only `cancel` on that group. It is safe
        to repeat.
      parameters:
        - $ref: "#/components/parameters/Topic"
        - $ref: "#/components/parameters/ID"
        - $ref: "#/components/parameters/CancelGroup"
      responses:
        "200":
          description: The previous state of the job in each group. The list is empty if a delayed message was recalled.
          content:
            application/json:
              schema:
                type: array
                items: {$ref: "#/components/schemas/Cancellation"}
        "409":
          description: Nothing was cancelled, because no group reads the topic yet (`no_group`).
          content:
            application/json:
              schema: {$ref: "#/components/schemas/Error"}
        "400": {$ref: "#/components/responses/Invalid"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "404": {$ref: "#/components/responses/NotFound"}
        "429": {$ref: "#/components/responses/TooManyRequests"}
        "500": {$ref: "#/components/responses/Unreadable"}
        "503": {$ref: "#/components/responses/Unavailable"}
        "504": {$ref: "#/components/responses/OutcomeUnknown"}

  /v1/topics/{topic}/messages/{id}/steps:
    get:
      operationId: listSteps
      tags: [jobs]
      summary: List the steps of a job
      description: |
        Returns the steps and the signals of a job, in the order in which they were stored. They stay for up to 24 hours
        after the job has finished. If the values exceed 4 MiB in total, each is cut to 256 bytes. The request needs the
        right `look` on the topic and on the group.
      parameters:
        - $ref: "#/components/parameters/Topic"
        - $ref: "#/components/parameters/ID"
        - $ref: "#/components/parameters/SignalGroup"
      responses:
        "200":
          description: The steps.
          content:
            application/json:
              schema: {$ref: "#/components/schemas/StepList"}
        "400": {$ref: "#/components/responses/Invalid"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "404": {$ref: "#/components/responses/NotFound"}
        "429": {$ref: "#/components/responses/TooManyRequests"}
        "500": {$ref: "#/components/responses/Unreadable"}
        "503": {$ref: "#/components/responses/Unavailable"}

  /v1/topics/{topic}/messages/{id}/signals/{signal}:
    post:
      operationId: signalMessage
      tags: [jobs]
      summary: Send a signal to a job with steps
      description: |
        Stores the body for the job's wait for that name, and resumes the job if it is waiting. The job may be open or
        dead, and need not have reached its wait. The first signal with a name and a key wins, so the request is safe to
        repeat. If the job has died of a mistyped signal, one with the same key or none replaces it. The request
        needs the right `signal` on the topic.
      parameters:
        - $ref: "#/components/parameters/Topic"
        - $ref: "#/components/parameters/ID"
        - $ref: "#/components/parameters/Signal"
        - $ref: "#/components/parameters/SignalGroup"
        - $ref: "#/components/parameters/SignalKey"
      requestBody: {$ref: "#/components/requestBodies/SignalValue"}
      responses:
        "201": {$ref: "#/components/responses/SignalStored"}
        "200": {$ref: "#/components/responses/SignalDuplicate"}
        "409": {$ref: "#/components/responses/SignalTooLate"}
        "410": {$ref: "#/components/responses/JobEnded"}
        "400": {$ref: "#/components/responses/Invalid"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "404": {$ref: "#/components/responses/NotFound"}
        "408": {$ref: "#/components/responses/RequestTimeout"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "415": {$ref: "#/components/responses/UnsupportedEncoding"}
        "429": {$ref: "#/components/responses/TooManyRequests"}
        "500": {$ref: "#/components/responses/Unreadable"}
        "503": {$ref: "#/components/responses/Unavailable"}
        "504": {$ref: "#/components/responses/OutcomeUnknown"}

  /v1/topics/{topic}/keys/{unique_key}/signals/{signal}:
    post:
      operationId: signalMessageByKey
      tags: [jobs]
      summary: Like signalMessage, but finds the job by its unique key
      parameters:
        - $ref: "#/components/parameters/Topic"
        - $ref: "#/components/parameters/UniqueKey"
        - $ref: "#/components/parameters/Signal"
        - $ref: "#/components/parameters/SignalGroup"
        - $ref: "#/components/parameters/SignalKey"
      requestBody: {$ref: "#/components/requestBodies/SignalValue"}
      responses:
        "201": {$ref: "#/components/responses/SignalStored"}
        "200": {$ref: "#/components/responses/SignalDuplicate"}
        "409": {$ref: "#/components/responses/SignalTooLate"}
        "410": {$ref: "#/components/responses/JobEnded"}
        "400": {$ref: "#/components/responses/Invalid"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "404": {$ref: "#/components/responses/NotFound"}
        "408": {$ref: "#/components/responses/RequestTimeout"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "415": {$ref: "#/components/responses/UnsupportedEncoding"}
        "429": {$ref: "#/components/responses/TooManyRequests"}
        "500": {$ref: "#/components/responses/Unreadable"}
        "503": {$ref: "#/components/responses/Unavailable"}
        "504": {$ref: "#/components/responses/OutcomeUnknown"}

  /v1/topics/{topic}/groups/{group_name}/messages/{id}:
    get:
      operationId: getMessageInGroup
      tags: [jobs]
      summary: Like getMessage
      parameters:
        - $ref: "#/components/parameters/Topic"
        - $ref: "#/components/parameters/GroupInPath"
        - $ref: "#/components/parameters/ID"
      responses:
        "200":
          description: The message.
          content:
            application/json:
              schema: {$ref: "#/components/schemas/Message"}
        "400": {$ref: "#/components/responses/Invalid"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "404": {$ref: "#/components/responses/NotFound"}
        "429": {$ref: "#/components/responses/TooManyRequests"}
        "500": {$ref: "#/components/responses/Unreadable"}
        "503": {$ref: "#/components/responses/Unavailable"}

  /v1/topics/{topic}/groups/{group_name}/messages/{id}/result:
    get:
      operationId: getResultInGroup
      tags: [jobs]
      summary: Like getResult, in the group of the path
      parameters:
        - $ref: "#/components/parameters/Topic"
        - $ref: "#/components/parameters/GroupInPath"
        - $ref: "#/components/parameters/ID"
        - $ref: "#/components/parameters/Wait"
        - $ref: "#/components/parameters/Group"
      responses:
        "200":
          description: The job is done, and the body is its result.
          content:
            application/octet-stream:
              schema: {type: string, format: binary}
        "202":
          description: The job is still open. Repeat the request.
          content:
            application/json:
              schema: {$ref: "#/components/schemas/OpenJob"}
        "204":
          description: The job is done and has no result, or its result has expired.
        "409":
          description: The job has ended without a result that could be returned.
          content:
            application/json:
              schema: {$ref: "#/components/schemas/EndedJob"}
        "400": {$ref: "#/components/responses/Invalid"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "404": {$ref: "#/components/responses/NotFound"}
        "429": {$ref: "#/components/responses/TooManyRequests"}
        "500": {$ref: "#/components/responses/Unreadable"}
        "503": {$ref: "#/components/responses/Unavailable"}

  /v1/topics/{topic}/groups/{group_name}/messages/{id}/output:
    get:
      operationId: followOutputInGroup
      tags: [jobs]
      summary: Like followOutput, in the group of the path
      parameters:
        - $ref: "#/components/parameters/Topic"
        - $ref: "#/components/parameters/GroupInPath"
        - $ref: "#/components/parameters/ID"
        - $ref: "#/components/parameters/Group"
        - $ref: "#/components/parameters/LastEventID"
      responses:
        "200":
          description: The stream.
          content:
            text/event-stream:
              schema:
                description: Some tools apply this schema to the whole stream, and others to each event.
                oneOf:
                  - type: string
                  - $ref: "#/components/schemas/Event"
        "204":
          description: The caller already has the event `end`.
        "400": {$ref: "#/components/responses/Invalid"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "404": {$ref: "#/components/responses/NotFound"}
        "429": {$ref: "#/components/responses/TooManyRequests"}
        "500": {$ref: "#/components/responses/Unreadable"}
        "503": {$ref: "#/components/responses/Unavailable"}

  /v1/topics/{topic}/groups/{group_name}/messages/{id}/cancel:
    post:
      operationId: cancelMessageInGroup
      tags: [jobs]
      summary: Like cancelMessage; only the parameter group limits it to one group
      parameters:
        - $ref: "#/components/parameters/Topic"
        - $ref: "#/components/parameters/GroupInPath"
        - $ref: "#/components/parameters/ID"
        - $ref: "#/components/parameters/CancelGroup"
      responses:
        "200":
          description: The previous state of the job in each group. The list is empty if a delayed message was recalled.
          content:
            application/json:
              schema:
                type: array
                items: {$ref: "#/components/schemas/Cancellation"}
        "409":
          description: Nothing was cancelled, because no group reads the topic yet (`no_group`).
          content:
            application/json:
              schema: {$ref: "#/components/schemas/Error"}
        "400": {$ref: "#/components/responses/Invalid"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "404": {$ref: "#/components/responses/NotFound"}
        "429": {$ref: "#/components/responses/TooManyRequests"}
        "500": {$ref: "#/components/responses/Unreadable"}
        "503": {$ref: "#/components/responses/Unavailable"}
        "504": {$ref: "#/components/responses/OutcomeUnknown"}

  /v1/topics/{topic}/groups/{group_name}/messages/{id}/steps:
    get:
      operationId: listStepsInGroup
      tags: [jobs]
      summary: Like listSteps, in the group of the path
      parameters:
        - $ref: "#/components/parameters/Topic"
        - $ref: "#/components/parameters/GroupInPath"
        - $ref: "#/components/parameters/ID"
        - $ref: "#/components/parameters/SignalGroup"
      responses:
        "200":
          description: The steps.
          content:
            application/json:
              schema: {$ref: "#/components/schemas/StepList"}
        "400": {$ref: "#/components/responses/Invalid"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "404": {$ref: "#/components/responses/NotFound"}
        "429": {$ref: "#/components/responses/TooManyRequests"}
        "500": {$ref: "#/components/responses/Unreadable"}
        "503": {$ref: "#/components/responses/Unavailable"}

  /v1/topics/{topic}/groups/{group_name}/messages/{id}/signals/{signal}:
    post:
      operationId: signalMessageInGroup
      tags: [jobs]
      summary: Like signalMessage, in the group of the path
      parameters:
        - $ref: "#/components/parameters/Topic"
        - $ref: "#/components/parameters/GroupInPath"
        - $ref: "#/components/parameters/ID"
        - $ref: "#/components/parameters/Signal"
        - $ref: "#/components/parameters/SignalGroup"
        - $ref: "#/components/parameters/SignalKey"
      requestBody: {$ref: "#/components/requestBodies/SignalValue"}
      responses:
        "201": {$ref: "#/components/responses/SignalStored"}
        "200": {$ref: "#/components/responses/SignalDuplicate"}
        "409": {$ref: "#/components/responses/SignalTooLate"}
        "410": {$ref: "#/components/responses/JobEnded"}
        "400": {$ref: "#/components/responses/Invalid"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "404": {$ref: "#/components/responses/NotFound"}
        "408": {$ref: "#/components/responses/RequestTimeout"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "415": {$ref: "#/components/responses/UnsupportedEncoding"}
        "429": {$ref: "#/components/responses/TooManyRequests"}
        "500": {$ref: "#/components/responses/Unreadable"}
        "503": {$ref: "#/components/responses/Unavailable"}
        "504": {$ref: "#/components/responses/OutcomeUnknown"}

  /healthz:
    get:
      operationId: checkHealth
      tags: [health]
      summary: Check that the process runs
      security: []
      responses:
        "200":
          description: The check has passed.
          content:
            text/plain:
              schema: {type: string}
        "429": {$ref: "#/components/responses/TooManyRequests"}
    options:
      operationId: checkHealthWithOptions
      tags: [health]
      summary: Like checkHealth, for load balancers that send OPTIONS
      security: []
      responses:
        "200":
          description: The check has passed.
          content:
            text/plain:
              schema: {type: string}
        "429": {$ref: "#/components/responses/TooManyRequests"}

  /readyz:
    get:
      operationId: checkReadiness
      tags: [health]
      summary: Check that the node can pass requests to a leader, for a load balancer
      security: []
      responses:
        "200":
          description: The check has passed.
          content:
            text/plain:
              schema: {type: string}
        "429": {$ref: "#/components/responses/TooManyRequests"}
        "503": {$ref: "#/components/responses/Unavailable"}
    options:
      operationId: checkReadinessWithOptions
      tags: [health]
      summary: Like checkReadiness, for load balancers that send OPTIONS
      security: []
      responses:
        "200":
          description: The check has passed.
          content:
            text/plain:
              schema: {type: string}
        "429": {$ref: "#/components/responses/TooManyRequests"}
        "503": {$ref: "#/components/responses/Unavailable"}

components:
  securitySchemes:
    basic: {type: http, scheme: basic}

  parameters:
    Topic:
      name: topic
      in: path
      required: true
      schema: {$ref: "#/components/schemas/Name"}
    Traceparent:
      name: traceparent
      in: header
      description: |
        A W3C trace context, which is stored as the property `traceparent`. A later version than 00 is converted to 00.
        It is ignored if it is malformed or has an id of zeros, or if the
        message already has a context or has no room for it.
      schema: {type: string}
    Tracestate:
      name: tracestate
      in: header
      description: Stored with `traceparent`, as the property `tracestate`.
      schema: {type: string}
    GroupInPath:
      name: group_name
      in: path
      required: true
      description: The group in which to wait for the job, unless the parameter `group` names another.
      schema: {$ref: "#/components/schemas/Name"}
    ID:
      name: id
      in: path
      required: true
      description: The `id` or the `delayed_id` of a message in this topic.
      schema: {type: string, pattern: "^[0-9a-fA-F-]+$"}
    UniqueKey:
      name: unique_key
      in: path
      required: true
      description: The unique key of the message. For a task, it is the task's name, a colon and the key.
      schema: {type: string, minLength: 1}
    Signal:
      name: signal
      in: path
      required: true
      description: The name of the job's wait, with at most 255 bytes.
      schema: {type: string, minLength: 1}
    SignalGroup:
      name: group
      in: query
      description: The job's group. It is required if several groups read the topic, and none has the topic's name.
      schema: {$ref: "#/components/schemas/Name"}
    SignalKey:
      name: key
      in: query
      description: Tells this signal from others of its name, which the job reads in the order of their arrival. At most 255 bytes.
      schema: {type: string, maxLength: 255}
    LastEventID:
      name: Last-Event-ID
      in: header
      description: The id of the last event received. It has the attempt's fencing token and a byte offset.
      schema: {type: string, pattern: "^([0-9]+-[0-9]+(-end)?)?$"}
    CancelGroup:
      name: group
      in: query
      description: Cancel only for this group, instead of for all. A delayed message can be cancelled only for all.
      schema: {$ref: "#/components/schemas/Name"}
    Create:
      name: create
      in: query
      description: Create the topic if it does not exist. That needs the right `manage` on it.
      schema: {type: boolean, default: false}
    Wait:
      name: wait
      in: query
      description: How long to wait for the job to end, at most `5m`.
      schema: {$ref: "#/components/schemas/Duration"}
    Group:
      name: group
      in: query
      description: The group in which to wait for the job. It is required if several groups read the topic, not counting assigned ones.
      schema: {$ref: "#/components/schemas/Name"}

  requestBodies:
    SignalValue:
      description: Any JSON value of at most 256 KiB. An empty body is `null`.
      content:
        application/json:
          schema: {nullable: true}

  headers:
    Location:
      description: |
        The path of the message. Append `/result`, `/output` or `/cancel` for the other routes. It names the
        group that the request named, or else the topic's only group if the user may look at it. The path then stays
        valid when another group begins to read the topic.
      required: true
      schema: {type: string, pattern: "^/v1/topics/[^/]+(/groups/[^/]+)?/messages/[0-9a-f-]+$"}
    Duplicate:
      description: It is present if the topic already knew the unique key, so that this request has stored nothing.
      schema: {type: string, enum: ["true"]}
    RetryAfter:
      description: The number of seconds after which to repeat the request.
      required: true
      schema: {type: integer, minimum: 1}

  responses:
    Invalid:
      description: |
        The request is invalid (`invalid`), its group has assigned queues (`assigned_group`), or its key belongs to the
        shard in the field `shard` (`wrong_shard`).
      content:
        application/json:
          schema: {$ref: "#/components/schemas/Error"}
    Unauthorized:
      description: A login is needed (`login_required`), or the user or the password is wrong (`login_failed`).
      headers:
        WWW-Authenticate:
          required: true
          schema: {type: string}
      content:
        application/json:
          schema: {$ref: "#/components/schemas/Error"}
    Forbidden:
      description: |
        The user lacks a right (`not_allowed`), the request comes from another origin (`cross_origin`), or the broker's
        setting `http-host` lacks the name in the Host header (`wrong_host`).
      content:
        application/json:
          schema: {$ref: "#/components/schemas/Error"}
    SignalStored:
      description: The signal is stored.
      content:
        application/json:
          schema: {$ref: "#/components/schemas/Signaled"}
    SignalDuplicate:
      description: |
        The job already has a signal with this name and key, and keeps its value. That can be the signal of this very request,
        which a node repeats after a change of leader.
      content:
        application/json:
          schema: {$ref: "#/components/schemas/Signaled"}
    SignalTooLate:
      description: The time-out of the job's wait has passed (`too_late`).
      content:
        application/json:
          schema: {$ref: "#/components/schemas/Error"}
    JobEnded:
      description: The job has finished, with or without an earlier copy of the signal (`job_ended`).
      content:
        application/json:
          schema: {$ref: "#/components/schemas/Error"}
    NotFound:
      description: The codes are `topic_not_found`, `group_not_found`, `message_not_found` and `route_not_found`.
      content:
        application/json:
          schema: {$ref: "#/components/schemas/Error"}
    RequestTimeout:
      description: The body did not arrive in time (`request_timeout`).
      content:
        application/json:
          schema: {$ref: "#/components/schemas/Error"}
    TooLarge:
      description: The body, the batch or a field exceeds its limit (`too_large`).
      content:
        application/json:
          schema: {$ref: "#/components/schemas/Error"}
    UnsupportedEncoding:
      description: The request has a `Content-Encoding` (`unsupported_encoding`).
      content:
        application/json:
          schema: {$ref: "#/components/schemas/Error"}
    TooManyRequests:
      description: |
        The request exceeds a rate of the user (`throttled`), another limit of the user or the broker (`limit_exceeded`),
        or a limit of the port (`too_many_connections`, `too_many_logins`, and `busy` for memory).
      headers:
        Retry-After: {$ref: "#/components/headers/RetryAfter"}
      content:
        application/json:
          schema: {$ref: "#/components/schemas/Error"}
    Unreadable:
      description: The stored data is damaged (`unreadable`).
      content:
        application/json:
          schema: {$ref: "#/components/schemas/Error"}
    Unavailable:
      description: |
        The request had no effect. The broker is starting, has no leader, has been replaced by another site or cannot read its
        disk now (`unavailable`), is stopping (`shutting_down`), has no space (`disk_full`), or is in a cluster with nodes
        that are too old (`unsupported`). A signal is also refused while its job is delayed, or its group does not read the
        topic yet (`too_early`).
      headers:
        Retry-After: {$ref: "#/components/headers/RetryAfter"}
      content:
        application/json:
          schema: {$ref: "#/components/schemas/Error"}
    OutcomeUnknown:
      description: The request may or may not have taken effect (`outcome_unknown`).
      content:
        application/json:
          schema: {$ref: "#/components/schemas/Error"}

  schemas:
    Name:
      type: string
      minLength: 1
      example: prompts
    Duration:
      type: string
      minLength: 1
      example: 30s
    Ending:
      type: string
      description: How a job has ended. `ended` means that the broker no longer knows how.
      enum: [done, cancelled, dead, dropped, skipped, ended]
    GroupState:
      type: string
      description: |
        `waiting` is ready, blocked or retrying, and `running` is leased. Use `ending` to learn whether a job has
        succeeded.
      enum: [waiting, running, suspended, settled, dropped, skipped, dead]

    Error:
      type: object
      required: [code, message]
      properties:
        code: {type: string, description: A stable name for the cause. Each response lists its codes.}
        message: {type: string, description: An explanation for people.}
        stored:
          type: string
          description: Whether the message was stored. Every error of a send has this field.
          enum: ["no", unknown]
        id: {type: string, description: "The job that has the key, for `key_reused` and `key_unchecked`."}
        shard: {type: string, description: "The shard that the key belongs to, for `wrong_shard`."}

    Sent:
      type: object
      required: [id, duplicate]
      properties:
        id: {type: string, example: 6553f100-0000000000000f80}
        duplicate: {type: boolean, description: "The topic knew the unique key, and `id` is that of the earlier message."}
        delayed_id: {type: string, description: "Only for a delayed message, which it finds faster than `id` does."}
        differs:
          type: array
          items: {type: string, enum: [body, tag]}
          description: |
            The parts in which a duplicate with an `Idempotency-Key` differs from the earlier message. This request's job
            was not stored, so send it with a new key. The field is also absent if the user lacks the right `look` on the
            topic, or if the two could not be compared within a second.

    BatchMessage:
      type: object
      description: A line of `leasemq send --format jsonl`. Use the fields that end in `_base64` for binary data.
      additionalProperties: false
      properties:
        body: {description: "A string is sent as it is, and any other value as its JSON text."}
        body_base64: {type: string, format: byte}
        tag: {type: string}
        tag_base64: {type: string, format: byte}
        key: {type: string}
        key_base64: {type: string, format: byte}
        order_key: {type: string}
        order_key_base64: {type: string, format: byte}
        unique_key: {type: string}
        unique_key_base64: {type: string, format: byte}
        replace:
          type: boolean
          description: As the parameter `replace` of a single send.
        properties:
          type: object
          additionalProperties: {type: string}
        properties_base64:
          type: object
          description: The names are in base64 too.
          additionalProperties: {type: string, format: byte}
        priority: {type: string, enum: [high, normal, low]}
        invisible: {$ref: "#/components/schemas/Duration"}
        delay: {$ref: "#/components/schemas/Duration"}
        deliver_at: {type: string, description: Like the parameter `at`.}
        at: {type: string, description: Another name for `deliver_at`.}
        start_within: {$ref: "#/components/schemas/Duration"}
        delay_level: {type: integer, minimum: 1, maximum: 18}

    BatchResults:
      type: object
      required: [failed, results]
      properties:
        failed: {type: integer, description: The number of results that have an `error`.}
        results:
          type: array
          items: {$ref: "#/components/schemas/BatchResult"}
    BatchResult:
      type: object
      description: It has either the fields of `Sent`, or `error`.
      required: [line]
      properties:
        line: {type: integer, description: "The line on which the message begins, counted from 1."}
        id: {type: string}
        duplicate: {type: boolean}
        delayed_id: {type: string}
        error: {$ref: "#/components/schemas/Error"}

    OpenJob:
      type: object
      required: [id, state]
      properties:
        id: {type: string}
        state:
          type: string
          description: The last known state. It is `unknown` if the wait of a send failed before it learned one.
          enum: [delayed, ready, blocked, leased, retrying, suspended, unknown]
        step: {type: string, description: The step that a suspended job waits for.}
        message: {type: string, description: "Why the wait has failed, if it has."}
        holdup:
          type: string
          description: |
            What keeps the job from starting: no group reads its topic, the named group does not, the group is paused,
            the group has no workers, a worker has postponed the job, all handlers are busy, or the group's retrying jobs
            fill their share of the broker's memory.
          enum: [no_group, not_subscribed, paused, no_workers, postponed, busy, memory]
        holdup_cause:
          type: string
          description: |
            The most decisive reason why the job does not start, if `holdup` has no value for it. Examples are `drain`,
            `rate` and `keys`. Later versions may add values.
        reason: {type: string, description: "Why a worker has postponed the job, if it has given a reason."}

    EndedJob:
      type: object
      required: [code, message, id, ending, error]
      properties:
        code: {type: string, description: "`job_not_done`, or `result_lost` for a job that is done."}
        message: {type: string}
        id: {type: string}
        ending: {$ref: "#/components/schemas/Ending"}
        error: {type: string, description: "Why the job is not done, or why its result was lost. It may be empty."}
        ended_at: {type: string, format: date-time, description: "When the job ended, if the broker knows."}
        ran_s: {type: number, description: "The duration of its last attempt in seconds, if the broker knows."}
        ran_on: {type: string, description: "The consumer id of that attempt, if the broker knows."}

    Event:
      type: object
      required: [event, id, data]
      properties:
        event: {type: string, enum: [output, restart, cut, end]}
        id: {type: string, pattern: "^[0-9]+-[0-9]+(-end)?$"}
        data: {type: string, description: "The JSON of an `OutputEvent` or an `EndEvent`, or `{}`."}
    OutputEvent:
      type: object
      description: It has `text`, or `text_base64` if the output is not UTF-8.
      properties:
        text: {type: string}
        text_base64: {type: string, format: byte}
    EndEvent:
      type: object
      required: [id, topic, ending]
      properties:
        id: {type: string}
        topic: {type: string}
        group: {type: string}
        ending: {$ref: "#/components/schemas/Ending"}
        result: {type: string}
        result_base64: {type: string, format: byte, description: "Replaces `result` if that is not UTF-8."}
        result_lost: {type: boolean, description: "The job is done, but its result was discarded."}
        error: {type: string, description: "Why the job is not done, such as the last error of a dead job, or why its result was lost."}
        ended_at: {type: string, format: date-time, description: "When the job ended, if the broker knows."}
        ran_s: {type: number, description: "The duration of its last attempt in seconds, if the broker knows."}
        ran_on: {type: string, description: "The consumer id of that attempt, if the broker knows."}
        output_incomplete: {type: boolean, description: Some of the output is missing.}

    StepList:
      type: object
      required: [steps]
      properties:
        steps:
          type: array
          items: {$ref: "#/components/schemas/Step"}

    Step:
      type: object
      required: [name, kind, state]
      properties:
        name: {type: string, description: May be empty if the step is lost or expired.}
        key: {type: string, description: Of a child or a signal.}
        kind: {type: string, description: "`run`, `sleep`, `wait`, `send`, `gather`, `child`, `signal`, or `rewind` for a retry from a step."}
        state:
          type: string
          description: |
            `open`, `done`, `failed`, `closed` for a final failure, `timed_out` or `lost`. In a finished job, a step can also be
            `cancelled`, or `expired` if retention has deleted its record.
        awaited: {type: boolean, description: The job waits for this step.}
        began_at: {type: string, format: date-time}
        added_at: {type: string, format: date-time, description: When the step was stored.}
        ended_at: {type: string, format: date-time}
        duration_s: {type: number, description: "How long a function or a done child has taken, or the length of a sleep or a time-out."}
        left_s: {type: number, description: "The rest of the sleep or the time-out of an open step, or the time until the next try of a function."}
        failures: {type: integer, description: The failed tries of a function that may still succeed.}
        signal: {type: string, description: The name of the signal that a wait takes.}
        keep_open: {type: boolean, description: The time-out of this wait does not make signals too late.}
        unread: {type: boolean, description: No wait has taken this signal.}
        uncaught: {type: boolean, description: The job has not handled the failure of this step.}
        id: {type: string, description: Of the job that the step has sent.}
        topic: {type: string, description: Of the job that the step has sent.}
        ending: {$ref: "#/components/schemas/Ending"}
        value: {type: string}
        value_base64: {type: string, description: "Instead of `value`, if that is not UTF-8."}
        value_bytes: {type: integer, description: "The length of the whole value, if it was cut."}
        error: {type: string}
        error_type: {type: string}
        children:
          type: array
          items: {$ref: "#/components/schemas/Step"}

    Signaled:
      type: object
      required: [duplicate]
      properties:
        duplicate: {type: boolean}

    Cancellation:
      type: object
      required: [group, was, cancelled]
      properties:
        group: {type: string}
        was: {$ref: "#/components/schemas/GroupState"}
        cancelled: {type: boolean, description: False if the job had already ended.}
        ending: {$ref: "#/components/schemas/Ending"}

    Message:
      type: object
      description: |
        A value that is not UTF-8 is in the field that ends in `_base64`. The body, the keys, the tag and the properties
        are missing while the message is delayed, after it was deleted, and if `unreadable` is set.
      required: [id, state, topic, queue, born_at, groups]
      properties:
        unreadable: {type: string, description: The damage that keeps the broker from reading the content.}
        id: {type: string}
        state: {type: string, enum: [queued, delayed, taken back]}
        topic: {type: string}
        queue: {type: integer}
        offset: {type: integer, format: int64}
        born_at: {type: string, format: date-time}
        due: {type: string, format: date-time}
        delayed_id: {type: string}
        parent: {type: string, description: The id of the job whose step has sent this one.}
        body: {type: string}
        body_base64: {type: string, format: byte}
        tag: {type: string}
        tag_base64: {type: string, format: byte}
        key: {type: string}
        key_base64: {type: string, format: byte}
        order_key: {type: string}
        order_key_base64: {type: string, format: byte}
        unique_key: {type: string}
        unique_key_base64: {type: string, format: byte}
        properties:
          type: object
          additionalProperties: {type: string}
        properties_base64:
          type: object
          additionalProperties: {type: string, format: byte}
        groups:
          type: array
          items: {$ref: "#/components/schemas/Job"}
        hidden_groups: {type: integer, description: The number of further groups that the user may not see.}
    Job:
      type: object
      description: A message in one group. A count is null if the broker does not know it.
      required: [group, state, attempt, failures, expiries, session_losses]
      properties:
        group: {type: string}
        state: {$ref: "#/components/schemas/GroupState"}
        ending: {$ref: "#/components/schemas/Ending"}
        attempt: {type: integer, nullable: true}
        failures: {type: integer, nullable: true}
        expiries: {type: integer, nullable: true}
        session_losses: {type: integer, nullable: true}
        since_s: {type: number, description: Seconds since the job entered this state.}
        left_s: {type: number, description: "Seconds until the lease ends, until the next attempt, or until a sleep or time-out ends."}
        holdup: {type: string, description: "What keeps the job from starting, as in `OpenJob`."}
        holdup_cause: {type: string, description: "A reason for which `holdup` has no value, as in `OpenJob`."}
        postpone_reason: {type: string, description: The reason that a worker gave for postponing the job.}
        step: {type: string, description: The step that a suspended job waits for.}
        session: {type: string}
        consumer: {type: string}
        pause_ms: {type: integer, format: int64, description: "The rest of the group's pause, or -1 if it has no end."}
        progress: {type: string, description: The worker's latest note.}
        progress_s: {type: number, description: The age of that note in seconds.}
        ended_at: {type: string, format: date-time, description: "When the job ended, if the broker knows."}
        ran_s: {type: number, description: "The duration of its last attempt in seconds, if the broker knows."}
        ran_on: {type: string, description: "The consumer id of that attempt, if the broker knows."}
        failures_before_retry:
          type: integer
          description: The failed attempts in `history` that `failures` leaves out, because the dead job was retried.
        history:
          type: array
          description: The finished attempts, newest first.
          items: {$ref: "#/components/schemas/Attempt"}
        checkpoint_base64: {type: string, format: byte}
        traceback: {type: string}
        result: {type: string}
        result_base64: {type: string, format: byte}
        result_lost: {type: string, description: Why the result is not available.}
        output_cut: {type: boolean, description: The latest attempt has produced more output than the broker keeps.}
    Attempt:
      type: object
      required: [attempt, end, ended_at, ran_s, session]
      properties:
        attempt: {type: integer}
        end: {type: string, description: "For example `failed`, `rejected`, `expired` or `lost`."}
        ended_at: {type: string, format: date-time}
        ran_s: {type: number}
        session: {type: string}
        consumer: {type: string}
        error: {type: string}
