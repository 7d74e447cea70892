"""A worker that loads a small language model once, streams its tokens, and stores each answer as the job's result."""

import os
from functools import cache
from typing import Any

import leasemq

MODEL = os.environ.get("MODEL", "HuggingFaceTB/SmolLM2-135M-Instruct")
MAX_TOKENS = 200

app = leasemq.App()


@app.on_startup
@cache
def load_model() -> tuple[Any, Any]:
    # The import is slow, and programs that only send import this module too.
    from transformers import AutoModelForCausalLM, AutoTokenizer

    return AutoTokenizer.from_pretrained(MODEL), AutoModelForCausalLM.from_pretrained(MODEL, dtype="float32")


@app.handler("prompts", group="inference", result=True, max_failures=3, budget="5000/m")
def answer(job: leasemq.Job) -> dict[str, object]:
    from transformers import TextStreamer

    prompt = job.json().get("text")
    if not isinstance(prompt, str) or not prompt.strip():
        raise leasemq.Reject("the prompt has no text")

    pieces: list[str] = []

    class Streamer(TextStreamer):  # type: ignore[misc]
        def on_finalized_text(self, text: str, stream_end: bool = False) -> None:
            job.emit(text)  # raises leasemq.Cancelled when the job is cancelled, which stops the model
            pieces.append(text)

    tokenizer, model = load_model()
    chat = [{"role": "user", "content": prompt}]
    inputs = tokenizer.apply_chat_template(chat, add_generation_prompt=True, return_dict=True, return_tensors="pt")
    streamer = Streamer(tokenizer, skip_prompt=True, skip_special_tokens=True)
    booking = job.book(len(inputs["input_ids"][0]) + MAX_TOKENS)  # waits until the budget covers the longest answer
    (tokens,) = model.generate(
        **inputs, streamer=streamer, max_new_tokens=MAX_TOKENS, do_sample=False, repetition_penalty=1.1
    )
    booking.correct(len(tokens))  # they include the prompt
    # Output is not durable, so the result has the whole text too.
    return {"text": "".join(pieces), "attempt": job.attempt}
