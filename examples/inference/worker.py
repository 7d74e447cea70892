"""A worker that loads a slow model once, and runs long jobs that resume from their checkpoints."""

import json
import os
import time

import leasemq

app = leasemq.App()


class Model:
    """Stands in for a language model: it is slow to load, and produces one word at a time."""

    def load(self) -> None:
        time.sleep(1)
        print(f"process {os.getpid()} has loaded the model")

    def next_word(self, prompt: str, position: int) -> str:
        time.sleep(0.25)
        words = prompt.upper().split()
        return words[position % len(words)]


model = Model()
app.on_startup(model.load)


@app.handler("prompts", group="inference")
def generate(job: leasemq.Job) -> None:
    request = job.json()
    if not request["prompt"].strip():
        raise leasemq.Reject("the prompt is empty")

    # A checkpoint holds 1,024 bytes. For more state, save the name of a file or an object.
    words: list[str] = json.loads(job.saved or "[]")
    print(f"attempt {job.attempt} starts at word {len(words)}")
    while len(words) < request["words"]:
        words.append(model.next_word(request["prompt"], len(words)))
        job.checkpoint(words)
        job.progress(f"word {len(words)} of {request['words']}")
        print(f"saved word {len(words)}")

    # If the process dies between this send and the ack, the unique key drops the next attempt's answer.
    app.send("answers", " ".join(words), unique_key=job.id)
