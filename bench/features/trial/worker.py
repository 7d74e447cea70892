"""The Python workers of bench/features. Each prints the numbers of its jobs when it shuts down."""

import leasemq

NUMBER_BYTES = 8
done: list[bytes] = []


def new_app() -> leasemq.App:
    app = leasemq.App()

    @app.on_shutdown
    def print_done() -> None:
        print(b"\n".join(done).decode(), flush=True)

    return app


plain = new_app()


@plain.handler("jobs", group="jobs", concurrency=8)
async def handle(job: leasemq.Job) -> None:
    done.append(job.body[:NUMBER_BYTES])
